# shellcheck shell=bash
# The steps that start the stack.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

compose() { "$stack/scripts/compose" "$@"; }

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

# ---- the cluster -------------------------------------------------------------------------------------------

# Recreates a cluster that an earlier run began to fill. It holds only a copy of the old data, unless it was rolled back;
# the operator has then been asked.
start_over_if_half_filled() {
    local n project
    [ -e "$var/restore-began" ] || return 0
    ! done_before restore once || return 0
    project=$(setting COMPOSE_PROJECT_NAME)
    say "the earlier copy is incomplete, out of date or from a rehearsal: recreating the new cluster"
    compose down --remove-orphans >/dev/null 2>&1 </dev/null
    for n in 1 2 3; do docker volume rm -f "${project}_postgres-$n-data" "${project}_etcd-$n-data" >/dev/null; done
    docker volume rm -f "${project}_backups" >/dev/null
    rm -f "$var/restore-began" "$var/rolled-back" "$stack"/runtime/postgres-[123]/50-restore.yml
}

new_repository() {
    [ "$(setting BACKUP_TYPE)" = s3 ] || return 0
    change BACKUP_S3_PATH "$(unused_repository_path)"
    logged "the settings cannot be applied" "$stack/scripts/configure"
    remember settings "$(key settings)"
}

# While Compose replaces a container, it gives the old or the new one such a name, and keeps it after a failure.
remove_half_replaced() {
    docker ps -aq --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" --filter 'name=^[0-9a-f]{12}_' \
        --filter status=created --filter status=exited | xargs -r docker rm >/dev/null
}

# repair_members CHECK SERVICE...: a member that a failed update has broken is replaced before those that work are touched.
repair_members() {
    local service
    # A member that cannot start is dealt with below.
    compose up -d --no-deps --no-recreate "${@:2}" >/dev/null 2>&1 </dev/null || true
    for service in "${@:2}"; do
        if [ "$(docker container inspect -f '{{.State.Status}}' "$(container "$service")" 2>/dev/null)" = running ] && wait_until 30 "$1" "${service#*-}"; then continue; fi
        say "$service does not work: replacing it first, if it is out of date"
        up "$service"
        # It may need another member that is broken.
        wait_until 60 "$1" "${service#*-}" || true
    done
}

step_etcd() {
    local n services=()
    start_over_if_half_filled
    remove_half_replaced
    if ! docker_lists volume ls -q --filter "name=^$(setting COMPOSE_PROJECT_NAME)_postgres-[123]-data"; then
        [ "$MODE" = recover ] || ! in_use ||
            die "the nodes' volumes are gone, and an empty database must not replace them: start etcd, and run /opt/gardenos-prod/scripts/restore-cluster on the server"
        touch "$var/staged"
        [ "$MODE" = recover ] || new_repository
    fi
    for n in $(etcd_members); do services+=("etcd-$n"); done
    staged || repair_members etcd_answers "${services[@]}"
    up --no-recreate "${services[@]}"
    for n in $(etcd_members); do until_true 60 "etcd-$n answers" etcd_answers "$n"; done
    # Changed members are replaced one at a time, so that etcd keeps its quorum.
    for n in $(etcd_members); do
        up "etcd-$n"
        until_true 60 "etcd-$n answers" etcd_answers "$n" >/dev/null
    done
}

node_serves() { rest "$1" /primary || rest "$1" /replica; }

# The nodes of a stack that is in use are replaced one at a time.
step_nodes() {
    local existing=(--no-recreate)
    # A node would only log why it does not create the database.
    if staged; then existing=() && logged "Compose cannot create the nodes" compose up --no-start --no-deps postgres-1 && repository_info >/dev/null; fi
    staged || whole || repair_members node_serves postgres-{1,2,3}
    up "${existing[@]}" postgres-1 postgres-2 postgres-3
    until_true 180 "one leader, two standbys that stream" whole
    staged || "$stack/scripts/upgrade-nodes" 2>&1 </dev/null | sed -u 's/^==> //; s/^/    /'
}

# through PORT DATABASE STATEMENT: runs SQL like an application, with TLS. The password stays off the command line.
through() {
    setting POSTGRES_PASSWORD | docker exec -i -e PGOPTIONS="$safe_path -c client_min_messages=warning" "$(leader_container)" bash -c \
        'IFS= read -r PGPASSWORD; export PGPASSWORD; exec psql -XAtq -v ON_ERROR_STOP=1 -c "$2" \
            "host=haproxy port=$0 user=postgres dbname=$1 connect_timeout=30 sslmode=verify-full sslrootcert=/etc/gardenos/certs/ca.crt"' "$1" "$2" "$3"
}

writable() { [ "$(through 5000 postgres 'select pg_is_in_recovery()')" = f ]; }
listens_on() { if staged; then echo 127.0.0.1; else bound "$1"; fi; }
published() { (exec 3<>"/dev/tcp/$(listens_on BIND_DATABASE)/$1") 2>/dev/null; }

# reload_services: containers that were not replaced read their changed files.
reload_services() {
    local service name
    [ "$MODE" != undo ] || remove_added_services
    # A container that keeps failing takes no signal. The step `supabase` creates it again.
    for service in gateway front; do
        name=$(container "$service")
        if docker container inspect "$name" >/dev/null 2>&1 && ! works "$name"; then forget supabase && docker rm -f "$name" >/dev/null; fi
    done
    # HAProxy must have started before it gets the signal, but may need the reload to work.
    wait_until 60 writable || true
    "$stack/scripts/reload" </dev/null | sed 's/^==>/   /'
}

step_haproxy() {
    docker run --rm -v "$stack/runtime/haproxy:/etc/gardenos/haproxy:ro" -v "$stack/certs/haproxy:/etc/gardenos/certs:ro" \
        "$(setting HAPROXY_IMAGE)" -c </dev/null >"$var/haproxy.log" 2>&1 || { cat "$var/haproxy.log" >&2 && die "HAProxy rejects its configuration"; }
    up haproxy
    ! profile pgbouncer || up pgbouncer
    staged || reload_services
    until_true 60 "port 5000 takes writes" writable
    published "$(setting_or DATABASE_PORT 5000)" || die "port $(setting_or DATABASE_PORT 5000) is not published on $(listens_on BIND_DATABASE)"
}

# While the old database is still writable. Later, the same failure would end a long outage.
step_repository() {
    moving || { say "done before" && return; }
    if started storage && [ -z "$(setting STORAGE_S3_ENDPOINT)" ]; then create_storage_volume; fi
    logged "the new cluster cannot be backed up" "$stack/scripts/backup" full
    logged "a backup of the new cluster cannot be restored" "$stack/scripts/restore-drill"
    say "a backup can be made and restored"
    logged "Storage's bucket is not ready" "$stack/scripts/repair-files" --check
}

# ---- Supabase ----------------------------------------------------------------------------------------------

healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$1")" = healthy ]; }

step_supabase() {
    local service supabase
    [ "$WITHOUT_SUPABASE" = no ] || { say "left out: --without-supabase" && return; }
    mapfile -t supabase < <(supabase_services)
    copy_files
    back_up_before_migration
    say "starting ${supabase[*]}"
    up "${supabase[@]}"
    for service in "${supabase[@]}"; do
        (until_true 180 "$service is healthy" healthy "$(container "$service")") || explain_unhealthy "$service"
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
    "$stack/scripts/smoke" --gateway "http://$(listens_on BIND_GATEWAY):$(setting_or GATEWAY_PORT 8000)" "${options[@]}" </dev/null
    ! profile tls || until_true 30 "https://$(setting PUBLIC_HOST) reaches the gateway" verify_front
}

# verify_front: requests the public URL from this server, regardless of DNS. The gateway rejects it for lack of a key.
verify_front() {
    local url port name status address authority=(--cacert "$stack/certs/clients/ca.crt")
    port=$(setting_or PUBLIC_HTTPS_PORT 443)
    address=$(listens_on BIND_PUBLIC)
    name=$(setting PUBLIC_HOST)
    # The ACME certificate may not have been issued yet.
    [ "$(public_certificate)" = own ] || authority=(--insecure)
    url=https://$name:$port/auth/v1/health
    status=$(curl -sS -o /dev/null -w '%{http_code}' --max-time 5 "${authority[@]}" --connect-to "::$address:$port" "$url")
    [ "$status" = 401 ]
}

# ---- verification ------------------------------------------------------------------------------------------

seen_by_readers() { [ "$(through 5001 postgres 'select pg_is_in_recovery(), count(*) from public.gardenos_deploy_check')" = 't|1' ]; }
leads_else() { whole && [ "$(leader_container)" != "$1" ]; }

# A switchover closes all sessions and empties unlogged tables, so a stack that is in use gets one only on request.
switches_over() { [ "$MODE" = verify ] || ! in_use; }

step_verify() {
    local before n limit
    until_true 60 "port 5000 takes writes" writable >/dev/null
    through 5000 postgres 'drop table if exists public.gardenos_deploy_check; create table public.gardenos_deploy_check(n int); insert into public.gardenos_deploy_check values (1)'
    until_true 20 "a row written through 5000 is read through 5001" seen_by_readers
    through 5000 postgres 'drop table public.gardenos_deploy_check'
    for n in 1 2 3; do wait_until 30 rest "$n" /health || die "the REST API of node $n does not respond"; done
    say "the REST API responds on all three nodes"
    for n in 1 2 3; do
        limit=$(connection_limit "$n")
        [ "$limit" -ge "$(setting_or MAX_CONNECTIONS 200)" ] || die "node $n accepts only $limit connections, fewer than MAX_CONNECTIONS"
    done
    verify_supabase
    wait_whole 60
    switches_over || return 0
    before=$(leader_container)
    docker exec "$before" gardenctl switchover gardenos --force </dev/null >"$var/switchover.log" 2>&1 || { cat "$var/switchover.log" >&2 && die "the switchover failed"; }
    until_true 60 "another node leads, two standbys stream" leads_else "$before"
    until_true 30 "port 5000 takes writes after the switchover" writable
    verify_supabase
}

step_backups() {
    "$stack/scripts/backup" full >"$var/backup.log" 2>&1 </dev/null || { tail -n 5 "$var/backup.log" >&2 && die "the first backup of the new cluster failed"; }
    say "the repository has a full backup"
}

# ---- publishing --------------------------------------------------------------------------------------------

# works CONTAINER: a service without a health check only has to run, or to have ended without an error.
works() {
    case $(docker inspect -f '{{.State.Status}} {{.State.ExitCode}} {{if .State.Health}}{{.State.Health.Status}}{{end}}' "$1") in
        'running 0 ' | 'running 0 healthy' | 'exited 0 '*) ;;
        *) return 1 ;;
    esac
}

# Starts or updates every enabled service except etcd and the nodes, which are replaced one at a time. Monitoring and the
# owner's services may publish ports and write, so they wait for the cutover.
start_other_services() {
    local containers service name
    logged "Compose cannot start the enabled services" compose up -d --no-recreate
    containers=$(docker ps --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" --format '{{.Label "com.docker.compose.service"}} {{.Names}}')
    compose config --services >"$var/services" </dev/null
    while read -r service name; do
        if [[ $service == etcd-[123] || $service == postgres-[123] ]] || ! grep -qxF "$service" "$var/services"; then continue; fi
        up "$service"
        wait_until 180 works "$name" || die "$service is not healthy; on the server, run /opt/gardenos-prod/scripts/compose logs $service"
    done <<<"$containers"
    say "all enabled services run"
}

# Moves the ports to their configured addresses. Compose replaces only the containers whose address changes.
step_publish() {
    local supabase timers=("$stack"/systemd/*.timer)
    unset "${binds[@]}"
    rm -f "$var/staged"
    # Without a cutover, nothing else records that the cluster is no longer a disposable copy.
    done_before cutover once || rm -f "$var/restore-began"
    mapfile -t supabase < <(supabase_services)
    up haproxy "${supabase[@]}"
    until_true 60 "port 5000 takes writes" writable
    [ "$(setting_or BIND_NODES 127.0.0.1)" = 127.0.0.1 ] || step_nodes
    if profile tls; then
        until_true 30 "https://$(setting PUBLIC_HOST) reaches the gateway" verify_front
        # Not fatal: DNS may not point to this server yet, and the timer retries daily.
        "$stack/scripts/public-certificate" 2>&1 </dev/null | sed 's/^==>/   /' || true
    fi
    if [ -d /run/systemd/system ]; then
        cp "$stack"/systemd/* /etc/systemd/system/
        systemctl daemon-reload
        systemctl enable --now --quiet "${timers[@]##*/}"
        say "installed the timers ${timers[*]##*/}"
    else
        say "systemd is not available: schedule 'scripts/watch backup-files due' and 'scripts/watch' hourly, and 'scripts/watch --quick' every three minutes, another way"
    fi
    start_other_services
    # On a busy server, so many starts can cost the cluster its primary.
    until_true 60 "port 5000 takes writes" writable >/dev/null
    rm -f "$var/secrets.tar" "$var/recover-from"
}

# close: stops a staged stack, except etcd. The next run may delete its data, so it must not accept writes.
close() {
    local running names
    staged || return 0
    forget nodes haproxy supabase
    # Docker completes the starts that an interrupted step has requested, so containers may appear meanwhile.
    while true; do
        running=$(docker ps --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" --format '{{.Names}}') || no_docker
        mapfile -t names < <(grep -v -e -etcd- -e '^$' <<<"$running")
        [ "${#names[@]}" -gt 0 ] || break
        docker stop "${names[@]}" >/dev/null || die "Docker cannot stop the new stack"
    done
    say "the new stack is stopped, except etcd; /opt/gardenos-prod/scripts/compose logs on the server still shows its logs"
}

warnings() {
    local unreported='a failed backup or a lost node'
    [ -z "$(setting ALERT_WEBHOOK)" ] || unreported='a stopped gateway or service'
    [ -n "$(setting ALERT_EMAIL)$(setting HEARTBEAT_URL)" ] ||
        echo "warning: $unreported is reported to no one: set ALERT_EMAIL or HEARTBEAT_URL (docs/gardenos/recover.md)"
}

# Prints the stack's addresses for the operator.
where_things_are() {
    say "writes $(setting_or DATABASE_PORT 5000), reads $(setting_or DATABASE_READ_PORT 5001) (TLS, password), database $(setting_or POSTGRES_DB postgres)"
    say "statistics             http://$(listens_on BIND_STATISTICS):$(setting_or STATISTICS_PORT 7000)/stats (user admin)"
    say "status page            https://$(listens_on BIND_NODES):$(setting_or AGENT_1_PORT 8008)/garden/ui"
    [ "$WITHOUT_SUPABASE" = no ] || return 0
    if profile tls; then
        say "Supabase               $(public_url), locally http://$(listens_on BIND_GATEWAY):$(setting_or GATEWAY_PORT 8000)"
        [ "$(public_certificate)" != own ] || say "                       the certificate is signed by the stack's own CA: browsers must trust the CA below"
    else
        say "Supabase               http://$(listens_on BIND_GATEWAY):$(setting_or GATEWAY_PORT 8000), for browsers $(public_url) by your TLS proxy"
    fi
    [ -z "$(part_address studio)" ] || say "Studio                 the same address, user $(setting DASHBOARD_USERNAME), DASHBOARD_PASSWORD"
    if [ -n "$(part_address auth)" ] && [ -z "$(setting SMTP_HOST)" ]; then
        say "mail                   disabled: addresses are not verified and passwords cannot be reset; set SMTP_HOST"
    fi
}
