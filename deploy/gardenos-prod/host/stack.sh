# shellcheck shell=bash
# The steps that start the stack. Sourced by `step`.
# shellcheck disable=SC2154 # from lib.sh and step

compose() { "$stack/scripts/compose" "$@"; }
container() { printf 'gardenos-%s-prod' "$1"; }
# of_stack FUNCTION...: calls a function of scripts/lib.sh.
of_stack() { bash -c 'source "$0/scripts/lib.sh" && "$@"' "$stack" "$@"; }
members() { [[ ,$(setting COMPOSE_PROFILES), == *,etcd3,* ]] && echo 1 2 3 || echo 1; }

# logged MESSAGE COMMAND...: shows the command's output and the message only on failure.
logged() { "${@:2}" >"$var/last.log" 2>&1 </dev/null || { tail -n 20 "$var/last.log" >&2 && die "$1"; }; }
up() { logged "Compose cannot start $*" compose up -d --no-deps "$@"; }

binds=(BIND_DATABASE BIND_STATISTICS BIND_NODES BIND_PUBLIC BIND_GATEWAY BIND_STUDIO)

# keep_private: a staged stack listens only on the loopback address, so not even a power failure leaves it public.
# Compose prefers the environment to the settings file.
keep_private() {
    local key
    if staged; then for key in "${binds[@]}"; do export "$key=127.0.0.1"; done; fi
}

# ---- Docker and images -------------------------------------------------------------------------------------

has_compose() { docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null; }

step_docker() {
    local wanted=() package
    command -v docker >/dev/null || wanted+=(docker.io)
    command -v openssl >/dev/null || wanted+=(openssl)
    command -v curl >/dev/null || wanted+=(curl)
    /usr/bin/python3 -c 'import websocket' 2>/dev/null || wanted+=(python3-websocket)
    if [ "${#wanted[@]}" -gt 0 ] || ! has_compose; then
        command -v apt-get >/dev/null || die "install these packages by hand, then run this again: ${wanted[*]:-docker-compose}"
        # Finish any interrupted installation.
        dpkg --configure -a >/dev/null
        apt-get update -qq
        has_compose || for package in docker-compose-v2 docker-compose-plugin docker-compose; do
            # Package names differ between distributions, so use the first that is available.
            if apt-cache show "$package" >/dev/null 2>&1; then wanted+=("$package") && break; fi
        done
        DEBIAN_FRONTEND=noninteractive apt-get install -qqy --no-install-recommends "${wanted[@]}" >"$var/apt.log" 2>&1 ||
            { tail -n 5 "$var/apt.log" >&2 && die "apt-get cannot install ${wanted[*]}"; }
        say "installed ${wanted[*]}"
    fi
    if [ -d /run/systemd/system ]; then systemctl enable --now docker >/dev/null; fi
    until_true 60 "the Docker engine answers" docker info
    has_compose || die "neither docker compose nor docker-compose is installed"
    # The documented commands use the name docker-compose.
    if ! command -v docker-compose >/dev/null; then
        printf '#!/bin/sh\nexec docker compose "$@"\n' >/usr/local/bin/docker-compose
        chmod 755 /usr/local/bin/docker-compose
    fi
}

images=(POSTGRES_IMAGE=full ETCD_IMAGE=etcd HAPROXY_IMAGE=haproxy PGBOUNCER_IMAGE=pgbouncer)

# The programs are built here unless the images were sent.
step_images() {
    local pair name missing arguments
    IFS=, read -ra arguments <<<"PG_MAJOR=$PG_MAJOR,$(setting BUILD_ARGUMENTS)"
    [ "$BUILD" = no ] || say "building the images; the log is $var/build.log"
    for pair in "${images[@]}"; do
        name=$(setting "${pair%%=*}")
        if [ "$BUILD" = yes ]; then
            docker build -f "$base/deploy/Dockerfile" "${arguments[@]/#/--build-arg=}" --target "${pair#*=}" -t "$name" "$base" >"$var/build.log" 2>&1 </dev/null ||
                { tail -n 20 "$var/build.log" >&2 && die "cannot build $name"; }
        fi
        docker image inspect "$name" >/dev/null 2>&1 || die "the image $name is not on the host: send it with --images FILE, or build it with --build"
        say "$name $(docker image inspect -f '{{.Id}}' "$name" | cut -c 8-19)"
    done
    # These images are large, so pull them before the old database is locked.
    [ "$WITHOUT_SUPABASE" = yes ] || pull_supabase
    moving || return 0
    # A custom image may have different extensions.
    missing=$(missing_extensions "$(docker run --rm --network none --entrypoint sh "$(setting POSTGRES_IMAGE)" -c 'cd /usr/share/postgresql/*/extension && ls *.control' </dev/null | sed 's/\.control$//' | tr '\n' ' ')")
    [ -z "$missing" ] || die "$(about_extensions "$missing")"
}

# ---- the cluster -------------------------------------------------------------------------------------------

# Recreates a cluster that an earlier run began to fill. It holds only a copy of the old data.
start_over_if_half_filled() {
    local n project
    [ -e "$var/restore-began" ] || return 0
    ! done_before restore once || return 0
    project=$(setting COMPOSE_PROJECT_NAME)
    say "the earlier copy is incomplete, out of date or from a rehearsal: recreating the new cluster"
    compose down --remove-orphans >/dev/null 2>&1 </dev/null
    for n in 1 2 3; do docker volume rm -f "${project}_postgres-$n-data" "${project}_etcd-$n-data" >/dev/null; done
    docker volume rm -f "${project}_backups" >/dev/null
    rm -f "$var/restore-began"
}

# new_repository: pgBackRest rejects a repository of another cluster, and the bucket's content is never deleted.
new_repository() {
    local path
    [ "$(setting BACKUP_TYPE)" = s3 ] || return 0
    path=$(of_stack repository_path)
    change BACKUP_S3_PATH "${path%-????????T??????Z}-$(date -u +%Y%m%dT%H%M%SZ)"
    logged "the settings cannot be applied" "$stack/scripts/configure"
    remember settings "$(key settings)"
}

etcd_answers() { docker exec "$(container "etcd-$1")" etcdctl --command-timeout=3s --endpoints=https://127.0.0.1:2379 endpoint health; }

step_etcd() {
    local n services=()
    start_over_if_half_filled
    if [ -z "$(docker volume ls -q --filter "name=^$(setting COMPOSE_PROJECT_NAME)_postgres-[123]-data")" ]; then
        touch "$var/staged"
        [ "$MODE" = recover ] || new_repository
    fi
    for n in $(members); do services+=("etcd-$n"); done
    up --no-recreate "${services[@]}"
    for n in $(members); do until_true 60 "etcd-$n answers" etcd_answers "$n"; done
    # Changed members are replaced one at a time, so that etcd keeps its quorum.
    for n in $(members); do
        up "etcd-$n"
        until_true 60 "etcd-$n answers" etcd_answers "$n" >/dev/null
    done
}

# rest N PATH: prints the response of node N's REST API.
rest() { docker exec "$(container "postgres-$1")" curl -fsS --max-time 3 --cacert /etc/gardenos/certs/ca.crt "https://localhost:8008$2"; }

cluster() {
    local n
    for n in 1 2 3; do rest "$n" /cluster 2>/dev/null && return; done
    return 1
}

leader_container() {
    local n
    for n in 1 2 3; do
        if rest "$n" /primary >/dev/null 2>&1; then container "postgres-$n" && return; fi
    done
    return 1
}

whole() { leader_container && [ "$(cluster | grep -o '"state": *"streaming"' | wc -l)" = 2 ]; }

# The nodes of a stack that is in use are replaced one at a time.
step_nodes() {
    local existing=(--no-recreate) limit=180
    ! staged || existing=()
    # After a recovery, the standbys first clone the whole database.
    [ "$MODE" != recover ] || limit=14400
    up "${existing[@]}" postgres-1 postgres-2 postgres-3
    until_true "$limit" "one leader, two standbys that stream" whole
    staged || "$stack/scripts/upgrade-nodes" 2>&1 </dev/null | sed 's/^==> //; s/^/    /'
}

# through PORT DATABASE STATEMENT: runs SQL like an application, with TLS. The password stays off the command line.
through() {
    setting POSTGRES_PASSWORD | docker exec -i -e PGOPTIONS="$safe_path -c client_min_messages=warning" "$(leader_container)" bash -c \
        'IFS= read -r PGPASSWORD; export PGPASSWORD; exec psql -XAtq -v ON_ERROR_STOP=1 -c "$2" \
            "host=haproxy port=$0 user=postgres dbname=$1 connect_timeout=3 sslmode=verify-full sslrootcert=/etc/gardenos/certs/ca.crt"' "$1" "$2" "$3"
}

# port KEY DEFAULT: the host's port.
port() { setting "$1" | grep . || echo "$2"; }
writable() { [ "$(through 5000 postgres 'select pg_is_in_recovery()')" = f ]; }
bound() { if staged; then echo 127.0.0.1; else of_stack bound "$1"; fi; }
published() { (exec 3<>"/dev/tcp/$(bound BIND_DATABASE)/$1") 2>/dev/null; }

step_haproxy() {
    docker run --rm -v "$stack/runtime/haproxy:/etc/gardenos/haproxy:ro" -v "$stack/certs/haproxy:/etc/gardenos/certs:ro" \
        "$(setting HAPROXY_IMAGE)" -c </dev/null >"$var/haproxy.log" 2>&1 || { cat "$var/haproxy.log" >&2 && die "HAProxy rejects its configuration"; }
    up haproxy
    # Containers that were not replaced read their changed files.
    staged || { until_true 60 "port 5000 takes writes" writable >/dev/null && "$stack/scripts/reload" </dev/null | sed 's/^==>/   /'; }
    until_true 60 "port 5000 takes writes" writable
    published "$(port DATABASE_PORT 5000)" || die "port $(port DATABASE_PORT 5000) is not published on $(bound BIND_DATABASE)"
}

# ---- Supabase ----------------------------------------------------------------------------------------------

healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$1")" = healthy ]; }

supabase_name() { if [ "$1" = realtime ]; then echo realtime-dev.gardenos-realtime-prod; else container "$1"; fi; }

# images_of SERVICE...: docker-compose 1.29 lists the services of all profiles, monitoring among them.
images_of() {
    compose config </dev/null | awk -v wanted=" $* " '
        /^  [^ ]+:$/ {name = $1; sub(/:$/, "", name)}
        /^    image: / && index(wanted, " " name " ") {print $2}' | sort -u
}

pull_supabase() {
    local image images supabase
    mapfile -t supabase < <(of_stack supabase_services)
    images=$(images_of "${supabase[@]}")
    [ -n "$images" ] || die "Compose names no image of Supabase's services"
    for image in $images; do
        # Images that were sent or built need no registry.
        docker image inspect "$image" >/dev/null 2>&1 || docker pull --quiet "$image" >"$var/pull.log" 2>&1 </dev/null ||
            { tail -n 3 "$var/pull.log" >&2 && die "the image $image cannot be pulled; try again later, or use --without-supabase"; }
    done
    say "the images of Supabase's services are available"
}

step_supabase() {
    local service supabase
    [ "$WITHOUT_SUPABASE" = no ] || { say "left out: --without-supabase" && return; }
    mapfile -t supabase < <(of_stack supabase_services)
    copy_files
    say "starting ${supabase[*]}"
    up "${supabase[@]}"
    for service in "${supabase[@]}"; do
        (until_true 180 "$service is healthy" healthy "$(supabase_name "$service")") || explain_unhealthy "$service"
    done
}

# explain_unhealthy SERVICE: the logs are not printed, because they may contain secrets.
explain_unhealthy() {
    local logs='on the server, run /opt/gardenos-prod/scripts/compose logs'
    writable >/dev/null 2>&1 ||
        die "the new cluster accepts no writes (load average $(cut -d ' ' -f 1 /proc/loadavg) on $(nproc) cores); $logs postgres-1 postgres-2 postgres-3"
    die "$1 is not healthy, although the database accepts writes; $logs $1"
}

verify_supabase() {
    local options=()
    [ "$WITHOUT_SUPABASE" = no ] || return 0
    [ "$MODE" != rehearse ] || options+=(--fire-triggers)
    if moving && [ "$OLD_FILES" != none ]; then options+=(--old-file); fi
    "$stack/scripts/smoke" --gateway "http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000)" "${options[@]}" </dev/null
    ! of_stack profile tls || until_true 30 "https://$(setting PUBLIC_HOST) reaches the gateway" verify_front
}

# verify_front: requests the public URL from this server, regardless of DNS. The gateway rejects it for lack of a key.
verify_front() {
    local url port name status address authority=(--cacert "$stack/certs/clients/ca.crt")
    port=$(port PUBLIC_HTTPS_PORT 443)
    address=$(bound BIND_PUBLIC)
    name=$(setting PUBLIC_HOST)
    # The ACME certificate may not have been issued yet.
    [ "$(of_stack public_certificate)" = own ] || authority=(--insecure)
    url=https://$name:$port/auth/v1/health
    status=$(curl -sS -o /dev/null -w '%{http_code}' --max-time 5 "${authority[@]}" --connect-to "::$address:$port" "$url")
    [ "$status" = 401 ]
}

# ---- verification ------------------------------------------------------------------------------------------

seen_by_readers() { [ "$(through 5001 postgres 'select pg_is_in_recovery(), count(*) from public.gardenos_deploy_check')" = 't|1' ]; }
leads_else() { whole && [ "$(leader_container)" != "$1" ]; }

step_verify() {
    local before n
    through 5000 postgres 'drop table if exists public.gardenos_deploy_check; create table public.gardenos_deploy_check(n int); insert into public.gardenos_deploy_check values (1)'
    until_true 20 "a row written through 5000 is read through 5001" seen_by_readers
    through 5000 postgres 'drop table public.gardenos_deploy_check'
    for n in 1 2 3; do rest "$n" /health >/dev/null || die "the REST API of node $n does not respond"; done
    say "the REST API responds on all three nodes"
    verify_supabase
    before=$(leader_container)
    docker exec "$before" gardenctl switchover gardenos --force </dev/null >"$var/switchover.log" 2>&1 || { cat "$var/switchover.log" >&2 && die "the switchover failed"; }
    until_true 60 "another node leads, two standbys stream" leads_else "$before"
    until_true 30 "port 5000 takes writes after the switchover" writable
    verify_supabase
    # Supabase's services write as soon as they start, and applications after the cutover.
    if moving && [ "$WITHOUT_SUPABASE" = yes ]; then
        all_new_facts "$(leader_container)" "$var/final" contents | cmp -s - "$var/final/facts.new" || die "the data is not the same after the switchover"
        say "the data is the same after the switchover"
    fi
}

step_backups() {
    "$stack/scripts/backup" full >"$var/pgbackrest.log" 2>&1 </dev/null || { tail -n 5 "$var/pgbackrest.log" >&2 && die "the first backup of the new cluster failed"; }
    say "pgBackRest has a full backup"
}

# ---- publishing --------------------------------------------------------------------------------------------

# Moves the ports to their configured addresses. Compose replaces only the containers whose address changes.
step_publish() {
    local supabase
    unset "${binds[@]}"
    rm -f "$var/staged"
    # Without a cutover, nothing else records that the cluster is no longer a disposable copy.
    done_before cutover once || rm -f "$var/restore-began"
    mapfile -t supabase < <(of_stack supabase_services)
    up haproxy "${supabase[@]}"
    until_true 60 "port 5000 takes writes" writable
    [ "$(port BIND_NODES 127.0.0.1)" = 127.0.0.1 ] || step_nodes
    if of_stack profile tls; then
        until_true 30 "https://$(setting PUBLIC_HOST) reaches the gateway" verify_front
        # Not fatal: DNS may not point to this server yet, and the timer retries daily.
        "$stack/scripts/public-certificate" 2>&1 </dev/null | sed 's/^==>/   /' || true
    fi
    if [ -d /run/systemd/system ]; then
        cp "$stack"/systemd/* /etc/systemd/system/
        systemctl daemon-reload
        systemctl enable --now --quiet gardenos-backup@full.timer gardenos-backup@diff.timer gardenos-certificates.timer gardenos-restore-drill.timer gardenos-watch.timer
        say "installed timers for backups, alerts, certificates and restore drills"
    else
        say "systemd is not available: schedule 'scripts/watch backup full' daily and 'scripts/watch' hourly another way"
    fi
    rm -f "$var/secrets.tar" "$var/recover-from"
}

# close: stops a staged stack, except etcd. The next run may delete its data, so it must not accept writes.
close() {
    local names
    staged || return 0
    forget nodes haproxy supabase
    # Docker completes the starts that an interrupted step has requested, so containers may appear meanwhile.
    while true; do
        mapfile -t names < <(docker ps --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" --format '{{.Names}}' | grep -v -- -etcd-)
        [ "${#names[@]}" -gt 0 ] || break
        docker stop "${names[@]}" >/dev/null || die "Docker cannot stop the new stack"
    done
    say "the new stack is stopped, except etcd; /opt/gardenos-prod/scripts/compose logs on the server still shows its logs"
}

warnings() {
    [ "$(setting BACKUP_TYPE)" = s3 ] ||
        echo "warning: the backups are only on this server, so all data is lost with it: set BACKUP_TYPE=s3 (docs/gardenos/recover.md)"
    [ -n "$(setting ALERT_EMAIL)$(setting HEARTBEAT_URL)" ] ||
        echo "warning: a failed backup is reported to no one: set ALERT_EMAIL or HEARTBEAT_URL (docs/gardenos/recover.md)"
}

# Prints the stack's addresses for the operator.
where_things_are() {
    say "writes $(port DATABASE_PORT 5000), reads $(port DATABASE_READ_PORT 5001) (TLS, password), database $(port POSTGRES_DB postgres)"
    say "statistics             http://$(bound BIND_STATISTICS):$(port STATISTICS_PORT 7000)/stats (user admin)"
    say "status page            https://$(bound BIND_NODES):$(port AGENT_1_PORT 8008)/garden/ui"
    [ "$WITHOUT_SUPABASE" = no ] || return 0
    if of_stack profile tls; then
        say "Supabase               $(of_stack public_url), locally http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000)"
        [ "$(of_stack public_certificate)" != own ] || say "                       the certificate is signed by the stack's own CA: browsers must trust the CA below"
    else
        say "Supabase               http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000), for browsers $(of_stack public_url) by your TLS proxy"
    fi
    [ -z "$(of_stack part_address studio)" ] || say "Studio                 the same address, user $(setting DASHBOARD_USERNAME), DASHBOARD_PASSWORD"
    if [ -n "$(of_stack part_address auth)" ] && [ -z "$(setting SMTP_HOST)" ]; then
        say "mail                   disabled: addresses are not verified and passwords cannot be reset; set SMTP_HOST"
    fi
}

# ---- rollback ----------------------------------------------------------------------------------------------

# Stops the new stack, keeping its volumes and settings, and makes the old database writable.
rollback() {
    local name n=0 database
    if done_before cutover once; then
        # Data written since the cutover exists only in the new cluster.
        name=$(leader_container) || [ "$YES" = yes ] || die "the new cluster has no leader, so data written since the cutover cannot be saved; use --yes to roll back anyway"
        if [ -n "$name" ]; then
            mkdir -p "$var/after-cutover"
            while IFS= read -r database <&3; do
                n=$((n + 1))
                docker exec "$name" pg_dump -U postgres -Fc -d "$database" </dev/null >"$var/after-cutover/$n.dump"
            done 3<"$var/final/databases"
            say "dumped the new cluster to $var/after-cutover"
        fi
    fi
    if [ "$WITHOUT_OLD" = no ]; then
        release_old
        until_true 10 "the old database accepts writes" old_accepts_writes
    fi
    if [ -e "$settings" ]; then compose down --remove-orphans >/dev/null 2>&1 </dev/null || die "Compose cannot stop the new stack"; fi
    forget restore supabase verify backups cutover publish etcd nodes haproxy
    say "the new stack is stopped; its volumes, settings and dumps are kept"
}
