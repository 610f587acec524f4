# shellcheck shell=bash
# The stack's way up, step by step. Sourced by `step`.
# shellcheck disable=SC2154 # from lib.sh and step

compose() { "$stack/scripts/compose" "$@"; }
container() { printf 'gardenos-%s-prod' "$1"; }
# As in scripts/lib.sh: quotation marks around a value are not part of it.
setting() { sed -n "s/^$1=//p" "$settings" | sed -n "1{s/^\([\"']\)\(.*\)\1\$/\2/;p}"; }
# of_stack FUNCTION...: one of scripts/lib.sh.
of_stack() { bash -c 'source "$0/scripts/lib.sh" && "$@"' "$stack" "$@"; }
members() { [[ ,$(setting COMPOSE_PROFILES), == *,etcd3,* ]] && echo 1 2 3 || echo 1; }

# up SERVICE...: what Compose has to say only if it fails.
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
        # What an interrupted run left half installed.
        dpkg --configure -a >/dev/null
        apt-get update -qq
        has_compose || for package in docker-compose-v2 docker-compose-plugin docker-compose; do
            # The first that there is: the names differ between distributions.
            if apt-cache show "$package" >/dev/null 2>&1; then wanted+=("$package") && break; fi
        done
        DEBIAN_FRONTEND=noninteractive apt-get install -qqy --no-install-recommends "${wanted[@]}" >"$var/apt.log" 2>&1 ||
            { tail -n 5 "$var/apt.log" >&2 && die "apt-get cannot install ${wanted[*]}"; }
        say "installed ${wanted[*]}"
    fi
    if [ -d /run/systemd/system ]; then systemctl enable --now docker >/dev/null; fi
    until_true 60 "the Docker engine answers" docker info
    has_compose || die "neither docker compose nor docker-compose is there"
    # As the guide has people type it.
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
        docker image inspect "$name" >/dev/null 2>&1 || die "the image $name is not on the host: --images FILE sends it, --build makes it here"
        say "$name $(docker image inspect -f '{{.Id}}' "$name" | cut -c 8-19)"
    done
    # Gigabytes: they must be here before the old database is locked.
    [ "$WITHOUT_SUPABASE" = yes ] || pull_supabase
    [ "$WITHOUT_OLD" = no ] || return 0
    # The image may be another one than ours.
    missing=$(missing_extensions "$(docker run --rm --network none --entrypoint sh "$(setting POSTGRES_IMAGE)" -c 'cd /usr/share/postgresql/*/extension && ls *.control' </dev/null | sed 's/\.control$//' | tr '\n' ' ')")
    [ -z "$missing" ] || die "$(about_extensions "$missing")"
}

# ---- settings ----------------------------------------------------------------------------------------------

# change KEY VALUE: only when it says something else.
change() {
    [ "$(setting "$1")" = "$2" ] || {
        of_stack set_setting "$1" "$2"
        say "$1=$2"
    }
}

# application_database: the one of the old databases that Supabase's services go on with: where Auth has its users; else the
# only one beside `postgres`, where an application that uses the database directly has its tables.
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

# choose_parts: COMPOSE_PROFILES with or without Supabase's. What --without-supabase takes away, a later run gives back.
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

# public_ports: where a web server has 80 or 443 already, it goes on with them, and can have the gateway behind it.
public_ports() {
    local pair port
    of_stack profile tls || return 0
    for pair in PUBLIC_HTTP_PORT=80 PUBLIC_HTTPS_PORT=443; do
        port=$(port "${pair%%=*}" "${pair#*=}")
        if taken "$port" && ! ours "$port"; then
            say "port $port is taken by $(ss -Hltnp "sport = :$port" | awk '{print $NF; exit}'): it must hand $(of_stack public_url) to the gateway"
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
        say "warning: --settings counts for the first run only; make the change in $settings on the host, and run this again"
    fi
    choose_parts
    public_ports
    if [ -z "$(setting POSTGRES_DB)" ]; then change POSTGRES_DB "$(application_database)"; fi
    # So may an old Supabase: the gateway and Studio.
    for pair in GATEWAY_PORT=8000 STUDIO_PORT=3001; do
        if [ -z "$(setting "${pair%%=*}")" ] && taken "${pair#*=}" && ! ours "${pair#*=}"; then change "${pair%%=*}" "1${pair#*=}"; fi
    done
    # The old server stays where it is, so the nodes' own ports on the host may have to be others.
    if [ -z "$(setting POSTGRES_1_PORT)" ] && ss -Hltn '( sport = :5432 or sport = :5433 or sport = :5434 )' | grep -q . && ! docker ps --format '{{.Names}}' | grep -q gardenos-postgres; then
        for n in 1 2 3; do change "POSTGRES_${n}_PORT" "2543$((n + 1))"; done
    fi
    "$stack/scripts/prepare" </dev/null >"$var/prepare.log"
    grep -v '^==> \(wrote\|runtime/\)' "$var/prepare.log" | sed 's/^==>/   /'
    say "wrote $(grep -c '^==> wrote' "$var/prepare.log" || true) files in certs and runtime"
    # Links for the systemd units and for people.
    [ -e /opt/gardenos-prod ] || ln -s "$stack" /opt/gardenos-prod
}

# ---- the cluster -------------------------------------------------------------------------------------------

# A cluster that an earlier run began to fill is made anew: it has nothing but a copy of what the old one had.
start_over_if_half_filled() {
    local n project
    [ -e "$var/restore-began" ] || return 0
    ! done_before restore once || return 0
    project=$(setting COMPOSE_PROJECT_NAME)
    say "an earlier restore did not end, or is out of date: the new cluster is made anew"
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

# rest N PATH: what node N's REST answers.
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

# through PORT DATABASE STATEMENT: as an application would, with TLS and a password, which is on no command line.
through() {
    setting POSTGRES_PASSWORD | docker exec -i -e PGOPTIONS="-c client_min_messages=warning" "$(leader_container)" bash -c \
        'IFS= read -r PGPASSWORD; export PGPASSWORD; exec psql -XAtq -v ON_ERROR_STOP=1 -c "$2" \
            "host=haproxy port=$0 user=postgres dbname=$1 connect_timeout=3 sslmode=verify-full sslrootcert=/etc/gardenos/certs/ca.crt"' "$1" "$2" "$3"
}

# port KEY DEFAULT: the host's port.
port() { setting "$1" | grep . || echo "$2"; }
writable() { [ "$(through 5000 postgres 'select pg_is_in_recovery()')" = f ]; }
# bound KEY: where this host reaches the ports that are published on the address of that setting.
bound() { setting "$1" | grep . | grep -vxF 0.0.0.0 || echo 127.0.0.1; }
published() { (exec 3<>"/dev/tcp/$(bound BIND_DATABASE)/$1") 2>/dev/null; }

step_haproxy() {
    docker run --rm -v "$stack/runtime/haproxy:/etc/gardenos/haproxy:ro" -v "$stack/certs/haproxy:/etc/gardenos/certs:ro" \
        "$(setting HAPROXY_IMAGE)" -c </dev/null >"$var/haproxy.log" 2>&1 || { cat "$var/haproxy.log" >&2 && die "HAProxy does not take its configuration"; }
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
        # Those that are here, because they were sent or built, need no registry.
        docker image inspect "$image" >/dev/null 2>&1 || docker pull --quiet "$image" >"$var/pull.log" 2>&1 </dev/null ||
            { tail -n 3 "$var/pull.log" >&2 && die "the image $image cannot be pulled; run this again when it can, or with --without-supabase"; }
    done
    say "the images of Supabase's services are here"
}

step_supabase() {
    local service supabase
    [ "$WITHOUT_SUPABASE" = no ] || { say "left out: --without-supabase" && return; }
    mapfile -t supabase < <(of_stack supabase_services)
    copy_files
    up "${supabase[@]}"
    for service in "${supabase[@]}"; do until_true 180 "$service is well" healthy "$(supabase_name "$service")"; done
    # Not the end: the name may not lead here before the move, and the timer tries again every day.
    if [[ " ${supabase[*]} " == *" front "* ]]; then "$stack/scripts/public-certificate" 2>&1 </dev/null | sed 's/^==>/   /' || true; fi
}

# gateway PATH KEY: the status of a request with the key of that name, which is on no command line.
gateway() {
    printf 'header = "apikey: %s"\n' "$(setting "$2")" |
        curl -sS -o /dev/null -w '%{http_code}' --max-time 5 -K - "http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000)$1"
}

# Of the stack's own services only: what stands in for one of them has its own ways.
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
            # The list of all tables is not for everybody.
            rest) path=/rest/v1/ key=SERVICE_ROLE_KEY ;;
            front) verify_front && continue ;;
            *) continue ;;
        esac
        status=$(gateway "$path" "$key")
        case $status in 2??) say "gateway $path: $status" ;; *) die "the gateway answers $status for $path" ;; esac
    done
}

# verify_front: the public address, asked here, whatever its name leads to in the world by now.
verify_front() {
    local url port name status address authority=(--cacert "$stack/certs/clients/ca.crt")
    port=$(port PUBLIC_HTTPS_PORT 443)
    address=$(bound BIND_PUBLIC)
    name=$(setting PUBLIC_HOST)
    # An authority's certificate may still be on its way.
    [ "$(of_stack public_certificate)" = own ] || authority=(--insecure)
    url=https://$name:$port/auth/v1/verify
    status=$(curl -sS -o /dev/null -w '%{http_code}' --max-time 5 "${authority[@]}" --connect-to "::$address:$port" "$url") || die "https://$name does not answer on this server"
    say "https://$name answers on this server: $status"
}

# ---- verification ------------------------------------------------------------------------------------------

seen_by_readers() { [ "$(through 5001 postgres 'select pg_is_in_recovery(), count(*) from gardenos_deploy_check')" = 't|1' ]; }
leads_else() { whole && [ "$(leader_container)" != "$1" ]; }

step_verify() {
    local before n
    through 5000 postgres 'drop table if exists gardenos_deploy_check; create table gardenos_deploy_check(n int); insert into gardenos_deploy_check values (1)'
    until_true 20 "a row written through 5000 is read through 5001" seen_by_readers
    through 5000 postgres 'drop table gardenos_deploy_check'
    for n in 1 2 3; do rest "$n" /health >/dev/null || die "the REST of node $n does not answer"; done
    say "REST of all three nodes answers"
    verify_supabase
    before=$(leader_container)
    docker exec "$before" gardenctl switchover gardenos --force </dev/null >"$var/switchover.log" 2>&1 || { cat "$var/switchover.log" >&2 && die "the switchover fails"; }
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
    "$stack/scripts/backup" full >"$var/pgbackrest.log" 2>&1 </dev/null || { tail -n 5 "$var/pgbackrest.log" >&2 && die "the first backup of the new cluster fails"; }
    say "pgBackRest has a full backup"
    if [ -d /run/systemd/system ]; then
        cp "$stack"/systemd/* /etc/systemd/system/
        systemctl daemon-reload
        systemctl enable --now --quiet gardenos-backup@full.timer gardenos-backup@diff.timer gardenos-certificates.timer gardenos-restore-drill.timer
        say "timers for backups, certificates and restore drills"
    else
        say "no systemd here: run scripts/backup from something else"
    fi
}

# From the settings, for the operator.
where_things_are() {
    say "writes $(port DATABASE_PORT 5000), reads $(port DATABASE_READ_PORT 5001) (TLS, password), database $(port POSTGRES_DB postgres)"
    say "statistics             http://$(bound BIND_STATISTICS):$(port STATISTICS_PORT 7000)/stats (user admin)"
    [ "$WITHOUT_SUPABASE" = no ] || return 0
    if of_stack profile tls; then
        say "Supabase               $(of_stack public_url), and here http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000)"
        [ "$(of_stack public_certificate)" != own ] || say "                       its certificate is of the stack's own authority: browsers must be given the CA below"
    else
        say "Supabase               http://$(bound BIND_GATEWAY):$(port GATEWAY_PORT 8000), for browsers $(of_stack public_url) by your TLS proxy"
    fi
    [ -z "$(of_stack part_address studio)" ] || say "Studio                 the same address, user $(setting DASHBOARD_USERNAME), DASHBOARD_PASSWORD"
    if [ -n "$(of_stack part_address auth)" ] && [ -z "$(setting SMTP_HOST)" ]; then
        say "mail                   none is sent, so whoever signs up is let in at once, under any address, and nobody gets a new password: SMTP_HOST"
    fi
}

# ---- back --------------------------------------------------------------------------------------------------

# The new stack ends, its volumes and settings stay; the old database is what it was.
rollback() {
    local name n=0 database
    if done_before cutover once; then
        # Written since the cutover, and only there.
        name=$(leader_container) || [ "$YES" = yes ] || die "the new cluster has no leader, so what was written to it since the cutover cannot be saved; --yes goes back all the same"
        if [ -n "$name" ]; then
            mkdir -p "$var/after-cutover"
            while IFS= read -r database <&3; do
                n=$((n + 1))
                docker exec "$name" pg_dump -U postgres -Fc -d "$database" </dev/null >"$var/after-cutover/$n.dump"
            done 3<"$var/final/databases"
            say "what the new cluster has is in $var/after-cutover"
        fi
    fi
    if [ "$WITHOUT_OLD" = no ]; then
        release_old
        until_true 10 "the old database takes writes" old_accepts_writes
    fi
    if [ -e "$settings" ]; then compose down --remove-orphans >/dev/null 2>&1 </dev/null || die "Compose cannot stop the new stack"; fi
    forget restore supabase verify backups cutover etcd nodes haproxy
    say "the new stack is stopped; its volumes, settings and dumps are still there"
}
