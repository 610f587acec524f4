# shellcheck shell=bash
# The steps that start the stack. Sourced by `step`.
# shellcheck disable=SC2154 # from lib.sh and step

compose() { "$stack/scripts/compose" "$@"; }
container() { printf 'gardenos-%s-prod' "$1"; }
# As in scripts/lib.sh: quotation marks around a value are not part of it.
setting() { sed -n "s/^$1=//p" "$settings" | sed -n "1{s/^\([\"']\)\(.*\)\1\$/\2/;p}"; }
# of_stack FUNCTION...: calls a function of scripts/lib.sh.
of_stack() { bash -c 'source "$0/scripts/lib.sh" && "$@"' "$stack" "$@"; }
members() { [[ ,$(setting COMPOSE_PROFILES), == *,etcd3,* ]] && echo 1 2 3 || echo 1; }

# up SERVICE...: starts services, and shows Compose's output only on failure.
up() {
    local log
    log=$(mktemp)
    compose up -d --no-deps "$@" >"$log" 2>&1 </dev/null || { tail -n 20 "$log" >&2 && die "Compose cannot start $*"; }
    rm -f "$log"
}

# ---- Docker and images -------------------------------------------------------------------------------------

has_compose() { docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null; }

step_docker() {
    local wanted=() package
    command -v docker >/dev/null || wanted+=(docker.io)
    command -v openssl >/dev/null || wanted+=(openssl)
    if [ "${#wanted[@]}" -gt 0 ] || ! has_compose; then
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
    local pair name missing
    for pair in "${images[@]}"; do
        name=$(setting "${pair%%=*}")
        if [ "$BUILD" = yes ]; then
            docker build -f "$base/deploy/Dockerfile" --build-arg "PG_MAJOR=$PG_MAJOR" --target "${pair#*=}" -t "$name" "$base" >"$var/build.log" 2>&1 </dev/null ||
                { tail -n 20 "$var/build.log" >&2 && die "cannot build $name"; }
        fi
        docker image inspect "$name" >/dev/null 2>&1 || die "the image $name is not on the host: send it with --images FILE, or build it with --build"
        say "$name $(docker image inspect -f '{{.Id}}' "$name" | cut -c 8-19)"
    done
    # These images are large, so pull them before the old database is locked.
    [ "$WITHOUT_SUPABASE" = yes ] || pull_supabase
    [ "$WITHOUT_OLD" = no ] || return 0
    # A custom image may have different extensions.
    missing=$(missing_extensions "$(docker run --rm --network none --entrypoint sh "$(setting POSTGRES_IMAGE)" -c 'cd /usr/share/postgresql/*/extension && ls *.control' </dev/null | sed 's/\.control$//' | tr '\n' ' ')")
    [ -z "$missing" ] || die "$(about_extensions "$missing")"
}

# ---- settings ----------------------------------------------------------------------------------------------

# change KEY VALUE: updates the setting if it differs.
change() {
    [ "$(setting "$1")" = "$2" ] || {
        of_stack set_setting "$1" "$2"
        say "$1=$2"
    }
}

# application_database: prints the old database that Supabase's services will use: the database with Auth's users, or
# else the only database other than `postgres`.
application_database() {
    local database others=()
    if [ "$WITHOUT_OLD" = no ]; then
        while IFS= read -r database <&3; do
            if [ "$(old_sql "$database" "select to_regclass('auth.users') is not null")" = t ]; then printf '%s' "$database" && return; fi
            [ "$database" = postgres ] || [[ ! $database =~ ^[A-Za-z0-9._~-]+$ ]] || others+=("$database")
        done 3< <(old_databases)
    fi
    if [ "${#others[@]}" -eq 1 ]; then printf '%s' "${others[0]}"; else echo postgres; fi
}

# choose_parts: removes Supabase's profiles for --without-supabase, and restores them in a later run without it.
choose_parts() {
    local theirs='supabase|auth|rest|realtime|storage|meta|studio|gateway|tls' profiles chosen others
    profiles=$(setting COMPOSE_PROFILES | tr -d ' ' | tr , '\n')
    chosen=$(grep -xE "$theirs" <<<"$profiles" | paste -sd , || true)
    others=$(grep . <<<"$profiles" | grep -vxE "$theirs" | paste -sd , || true)
    if [ "$WITHOUT_SUPABASE" = yes ]; then
        [ -z "$chosen" ] || echo "$chosen" >"$var/without-supabase"
        change COMPOSE_PROFILES "$others"
        say "Supabase's services are left out"
    elif [ -z "$chosen" ]; then
        chosen=$(cat "$var/without-supabase" 2>/dev/null || echo supabase)
        change COMPOSE_PROFILES "${others:+$others,}$chosen"
    fi
}

# public_ports: an existing web server keeps ports 80 and 443, and can forward to the gateway.
public_ports() {
    local pair port
    of_stack profile tls || return 0
    for pair in PUBLIC_HTTP_PORT=80 PUBLIC_HTTPS_PORT=443; do
        port=$(port "${pair%%=*}" "${pair#*=}")
        if taken "$port" && ! ours "$port"; then
            say "port $port is taken by $(ss -Hltnp "sport = :$port" | awk '{print $NF; exit}'): that server must forward $(of_stack public_url) to the gateway"
            change COMPOSE_PROFILES "$(setting COMPOSE_PROFILES | tr , '\n' | grep -vx tls | paste -sd ,)"
            return
        fi
    done
}

step_settings() {
    local n pair
    umask 077
    if [ ! -e "$settings" ]; then
        if [ -e "$var/settings" ]; then cp "$var/settings" "$settings"; else cp "$settings.example" "$settings"; fi
        [ "$(setting PUBLIC_HOST)" != gardenos.example.org ] || change PUBLIC_HOST "$PUBLIC_HOST"
    elif [ "$var/settings" -nt "$settings" ]; then
        say "warning: --settings applies to the first run only; make the change in $settings on the host, and run this again"
    fi
    choose_parts
    public_ports
    if [ -z "$(setting POSTGRES_DB)" ]; then change POSTGRES_DB "$(application_database)"; fi
    # An old Supabase may be using the ports of the gateway and Studio.
    for pair in GATEWAY_PORT=8000 STUDIO_PORT=3001; do
        if [ -z "$(setting "${pair%%=*}")" ] && taken "${pair#*=}" && ! ours "${pair#*=}"; then change "${pair%%=*}" "1${pair#*=}"; fi
    done
    # The old server keeps its port, so the nodes may need other host ports.
    if [ -z "$(setting POSTGRES_1_PORT)" ] && ss -Hltn '( sport = :5432 or sport = :5433 or sport = :5434 )' | grep -q . && ! docker ps --format '{{.Names}}' | grep -q gardenos-postgres; then
        for n in 1 2 3; do change "POSTGRES_${n}_PORT" "2543$((n + 1))"; done
    fi
    "$stack/scripts/prepare" </dev/null >"$var/prepare.log"
    grep -v '^==> \(wrote\|runtime/\)' "$var/prepare.log" | sed 's/^==>/   /'
    say "wrote $(grep -c '^==> wrote' "$var/prepare.log" || true) files in certs and runtime"
    # Links for the systemd units and for operators.
    [ -e /opt/gardenos-prod ] || ln -s "$stack" /opt/gardenos-prod
}

# ---- the cluster -------------------------------------------------------------------------------------------

# Recreates a cluster that an earlier run began to fill. It holds only a copy of the old data.
start_over_if_half_filled() {
    local n project
    [ -e "$var/restore-began" ] || return 0
    ! done_before restore once || return 0
    project=$(setting COMPOSE_PROJECT_NAME)
    say "an earlier restore is incomplete or out of date: recreating the new cluster"
    compose down --remove-orphans >/dev/null 2>&1 </dev/null
    for n in 1 2 3; do docker volume rm -f "${project}_postgres-$n-data" "${project}_etcd-$n-data" >/dev/null; done
    docker volume rm -f "${project}_backups" >/dev/null
    rm -f "$var/restore-began" "$var/contents"
}

etcd_answers() { docker exec "$(container "etcd-$1")" etcdctl --command-timeout=3s --endpoints=https://127.0.0.1:2379 endpoint health; }

step_etcd() {
    local n services=()
    start_over_if_half_filled
    for n in $(members); do services+=("etcd-$n"); done
    up "${services[@]}"
    for n in $(members); do until_true 60 "etcd-$n answers" etcd_answers "$n"; done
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

step_nodes() {
    up postgres-1 postgres-2 postgres-3
    until_true 180 "one leader, two standbys that stream" whole
}

# through PORT DATABASE STATEMENT: runs SQL like an application, with TLS. The password stays off the command line.
through() {
    setting POSTGRES_PASSWORD | docker exec -i -e PGOPTIONS="-c client_min_messages=warning" "$(leader_container)" bash -c \
        'IFS= read -r PGPASSWORD; export PGPASSWORD; exec psql -XAtq -v ON_ERROR_STOP=1 -c "$2" \
            "host=haproxy port=$0 user=postgres dbname=$1 connect_timeout=3 sslmode=verify-full sslrootcert=/etc/gardenos/certs/ca.crt"' "$1" "$2" "$3"
}

# port KEY DEFAULT: the host's port.
port() { setting "$1" | grep . || echo "$2"; }
writable() { [ "$(through 5000 postgres 'select pg_is_in_recovery()')" = f ]; }
# bound KEY: prints the local address for ports that are published with this BIND_ setting.
bound() { setting "$1" | grep . | grep -vxF 0.0.0.0 || echo 127.0.0.1; }
published() { (exec 3<>"/dev/tcp/$(bound BIND_DATABASE)/$1") 2>/dev/null; }

step_haproxy() {
    docker run --rm -v "$stack/runtime/haproxy:/etc/gardenos/haproxy:ro" -v "$stack/certs/haproxy:/etc/gardenos/certs:ro" \
        "$(setting HAPROXY_IMAGE)" -c </dev/null >"$var/haproxy.log" 2>&1 || { cat "$var/haproxy.log" >&2 && die "HAProxy rejects its configuration"; }
    up haproxy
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
    up "${supabase[@]}"
    for service in "${supabase[@]}"; do until_true 180 "$service is well" healthy "$(supabase_name "$service")"; done
    # Not fatal: DNS may not point to this server yet, and the timer retries daily.
    if [[ " ${supabase[*]} " == *" front "* ]]; then "$stack/scripts/public-certificate" 2>&1 </dev/null | sed 's/^==>/   /' || true; fi
}

# gateway PATH KEY: prints the HTTP status of a request with the named key, which stays off the command line.
gateway() {
    printf 'header = "apikey: %s"\n' "$(setting "$2")" |
        curl -sS -o /dev/null -w '%{http_code}' --max-time 5 -K - "http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000)$1"
}

# Checks only the stack's own services, because a replacement may have other endpoints.
verify_supabase() {
    local service path status key
    [ "$WITHOUT_SUPABASE" = no ] || return 0
    for service in $(of_stack supabase_services); do
        [ -z "$(setting "${service^^}_ADDRESS")" ] || continue
        key=ANON_KEY
        case $service in
            auth) path=/auth/v1/health ;;
            storage) path=/storage/v1/status ;;
            realtime) path=/realtime/v1/api/ping ;;
            # The list of tables requires the service key.
            rest) path=/rest/v1/ key=SERVICE_ROLE_KEY ;;
            front) verify_front && continue ;;
            *) continue ;;
        esac
        status=$(gateway "$path" "$key")
        case $status in 2??) say "gateway $path: $status" ;; *) die "the gateway returns $status for $path" ;; esac
    done
}

# verify_front: requests the public URL from this server, regardless of DNS.
verify_front() {
    local url port name status address authority=(--cacert "$stack/certs/clients/ca.crt")
    port=$(port PUBLIC_HTTPS_PORT 443)
    address=$(bound BIND_PUBLIC)
    name=$(setting PUBLIC_HOST)
    # The ACME certificate may not have been issued yet.
    [ "$(of_stack public_certificate)" = own ] || authority=(--insecure)
    url=https://$name:$port/auth/v1/verify
    status=$(curl -sS -o /dev/null -w '%{http_code}' --max-time 5 "${authority[@]}" --connect-to "::$address:$port" "$url") || die "https://$name does not respond on this server"
    say "https://$name responds on this server: $status"
}

# ---- verification ------------------------------------------------------------------------------------------

seen_by_readers() { [ "$(through 5001 postgres 'select pg_is_in_recovery(), count(*) from gardenos_deploy_check')" = 't|1' ]; }
leads_else() { whole && [ "$(leader_container)" != "$1" ]; }

step_verify() {
    local before n
    through 5000 postgres 'drop table if exists gardenos_deploy_check; create table gardenos_deploy_check(n int); insert into gardenos_deploy_check values (1)'
    until_true 20 "a row written through 5000 is read through 5001" seen_by_readers
    through 5000 postgres 'drop table gardenos_deploy_check'
    for n in 1 2 3; do rest "$n" /health >/dev/null || die "the REST API of node $n does not respond"; done
    say "the REST API responds on all three nodes"
    verify_supabase
    before=$(leader_container)
    docker exec "$before" gardenctl switchover gardenos --force </dev/null >"$var/switchover.log" 2>&1 || { cat "$var/switchover.log" >&2 && die "the switchover failed"; }
    until_true 60 "another node leads, two standbys stream" leads_else "$before"
    until_true 30 "port 5000 takes writes after the switchover" writable
    # Supabase's services write as soon as they start, and applications after the cutover.
    if [ -e "$var/contents" ] && [ "$WITHOUT_SUPABASE" = yes ] && ! done_before cutover once; then
        contents_new "$(leader_container)" | cmp -s - "$var/contents" || die "the data is not the same after the switchover"
        say "the data is the same after the switchover"
    fi
}

# The first full backup of the new cluster, and timers for the next ones.
step_backups() {
    "$stack/scripts/backup" full >"$var/pgbackrest.log" 2>&1 </dev/null || { tail -n 5 "$var/pgbackrest.log" >&2 && die "the first backup of the new cluster failed"; }
    say "pgBackRest has a full backup"
    if [ -d /run/systemd/system ]; then
        cp "$stack"/systemd/* /etc/systemd/system/
        systemctl daemon-reload
        systemctl enable --now --quiet gardenos-backup@full.timer gardenos-backup@diff.timer gardenos-certificates.timer gardenos-restore-drill.timer
        say "installed timers for backups, certificates and restore drills"
    else
        say "systemd is not available: schedule scripts/backup another way"
    fi
}

# Prints the stack's addresses for the operator.
where_things_are() {
    say "writes $(port DATABASE_PORT 5000), reads $(port DATABASE_READ_PORT 5001) (TLS, password), database $(port POSTGRES_DB postgres)"
    say "statistics             http://$(bound BIND_STATISTICS):$(port STATISTICS_PORT 7000)/stats (user admin)"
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
    forget restore supabase verify backups cutover etcd nodes haproxy
    say "the new stack is stopped; its volumes, settings and dumps are kept"
}
