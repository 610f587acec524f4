# shellcheck shell=bash
# Steps of deploy/kubernetes/test: docs/gardenos/three-servers.md, as it is written. Sourced.
# shellcheck disable=SC2154 # project, work, cache, network and stack are set by the test

page=gardenos/three-servers.md
new_stack=$work/clone/deploy/gardenos-prod
prepare=deploy/kubernetes/gardenos/prepare
subscribers=(subscriber-{1,2,3})
backups_in_s3=(BACKUP_TYPE=s3 BACKUP_S3_ENDPOINT=s3.gardenos.test:8443 BACKUP_S3_REGION=us-east-1 BACKUP_S3_BUCKET=backups BACKUP_S3_KEY=anybody
    BACKUP_S3_KEY_SECRET=anything BACKUP_S3_CA_FILE=/etc/gardenos/certs/ca.crt 'COMPOSE_PROFILES=etcd3,supabase' NODES_MEMORY_MB=3000 DISABLE_SIGNUP=false)
for_three_servers=(STORAGE_S3_ENDPOINT=http://s3.gardenos.test:8333 STORAGE_S3_BUCKET=uploads STORAGE_S3_KEY=storage STORAGE_S3_KEY_SECRET=of-storage
    STORAGE_REGION=us-east-1 KUBERNETES_BALANCER=10.40.0.30)

# edit_settings STACK KEY=VALUE...
edit_settings() {
    local pair
    for pair in "${@:2}"; do sed -i "s|^${pair%%=*}=.*|$pair|" "$1/.env.production"; done
}
new_setting() { sed -n "s/^$1=//p" "$new_stack/.env.production"; }

in_bucket() {
    on admin curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user anybody:anything -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "http://s3.gardenos.test:8333/$1"
}

# api PATH [CURL OPTION...]: through the balancer.
api() { on admin curl -sS --fail-with-body --max-time 20 -H "apikey: $(new_setting SERVICE_ROLE_KEY)" "${@:2}" "http://127.0.0.1:8000$1"; }

drift() {
    "$cache/kubernetes/bin/kubectl" kustomize "$project/deploy/kubernetes/gardenos" >"$work/overlay.yaml"
    /usr/bin/python3 "$project/deploy/kubernetes/tests/drift.py" "$project/deploy/gardenos-prod" <"$work/overlay.yaml"
    mkdir -p "$work/drifted"
    cp -r "$project"/deploy/gardenos-prod/{scripts,haproxy} "$work/drifted"
    sed 's|/etc/gardenos/rest:ro|/etc/rest:ro|' "$project/deploy/gardenos-prod/docker-compose.yml" >"$work/drifted/docker-compose.yml"
    ! /usr/bin/python3 "$project/deploy/kubernetes/tests/drift.py" "$work/drifted" <"$work/overlay.yaml" 2>/dev/null || die "a changed mount is not noticed"
}

# ---- the users -----------------------------------------------------------------------------------------------

users() {
    # shellcheck disable=SC2016 # for that shell
    on admin env "ANON_KEY=$(new_setting ANON_KEY)" "SERVICE_ROLE_KEY=$(new_setting SERVICE_ROLE_KEY)" \
        sh -c '[ "$1" != run ] || echo $$ >/run/users.pid; exec "$0" "$@"' deploy/kubernetes/tests/clients.py "$1" /shared/ledger "${@:2}"
}
now() { date +%s.%3N; }

# stop_process MACHINE NAME: one that has written /run/NAME.pid.
stop_process() { on "$1" sh -c "[ ! -e /run/$2.pid ] || kill \$(cat /run/$2.pid); rm -f /run/$2.pid"; }
stop_users() { stop_process admin users; }
start_users() {
    stop_users
    rm -f "$work/shared/ledger"
    users run >"$work/users.log" 2>&1 &
    await 180 "the users work" users recovered "$(now)" rows files sign-in "${subscribers[@]}" >/dev/null
}

# works_again SINCE LIMIT KIND...: the limit is in seconds, and depends on the machine, so only --bench enforces it.
works_again() {
    local longest
    await 240 "${*:3} work again" users recovered "$1" "${@:3}" >/dev/null
    echo "    working again after: $(cat "$work/last") (target: $2 s)"
    longest=$(grep -oE '[0-9]+\.[0-9]' "$work/last" | sort -n | tail -n 1)
    [ "$bench" = no ] || at_most "the time until they work again" "$longest" "$2"
}

# finish_users: nothing that was acknowledged may be missing.
finish_users() {
    await 400 "the stack is whole" is_whole
    await 240 "all users work" users recovered "$(now)" rows files sign-in "${subscribers[@]}" >/dev/null
    stop_users
    users check || die "acknowledged data is missing"
}

has_restarts() { kubectl get pods --no-headers | awk '$4 != 0' | grep .; }

# ---- a new stack, and the move -------------------------------------------------------------------------------

gardenos_empty() {
    namespace=gardenos
    rm -rf "$new_stack"/{.env,.env.production,certs,runtime}
    refuses 'set BACKUP_TYPE=s3' $prepare
    edit_settings "$new_stack" "${backups_in_s3[@]}" "${for_three_servers[@]}" "BACKUP_S3_PATH=/empty-$RANDOM"
    mkdir -p "$new_stack/certs" && cp -a "$stack/certs/ca" "$new_stack/certs"
    await 60 "S3 responds" in_bucket '' >/dev/null
    if ! in_bucket backups -o /dev/null 2>/dev/null; then
        refuses 'uploads of STORAGE_S3_BUCKET cannot be read: NoSuchBucket' $prepare
        in_bucket uploads -X PUT
        refuses 'keeps no versions' $prepare
        in_bucket 'uploads?versioning=' -X PUT -H 'Content-Type: application/xml' \
            -d '<VersioningConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Status>Enabled</Status></VersioningConfiguration>'
        refuses 'backups of BACKUP_S3_BUCKET cannot be read: NoSuchBucket' $prepare
        in_bucket backups -X PUT
    fi
    edit_settings "$new_stack" STORAGE_S3_KEY=anybody STORAGE_S3_KEY_SECRET=anything
    refuses 'also opens the bucket of the backups' $prepare
    edit_settings "$new_stack" "${for_three_servers[@]}"
    refuses 'curl 7.81.0 cannot sign' "curl() { echo curl 7.81.0; }; export -f curl; $prepare"
    typed "$(block $page 'A new stack' 2)"
    typed "$(block $page 'Start and check')"
    await 120 "the stack is whole" is_whole
    ! has_restarts || die "a container has been restarted"
    echo "    three copies of Auth have migrated a new database without a restart"
    await 150 "the members log in through HAProxy" has_client_path
    on admin $prepare >/dev/null
    ! on admin kubectl diff -k deploy/gardenos-prod/runtime/kubernetes | grep '^[+-]' || die "a second run changes the manifests"
    [ "$(kubectl get networkpolicy gateway -o 'jsonpath={.spec.ingress[*].from[0].ipBlock.cidr}')" = 10.40.0.30/32 ] || die "the gateway does not admit the balancer"
    query_leader 'create table kept as select 7 n'
    apply_without_prepare deploy/gardenos-prod/runtime/kubernetes
    typed "$prepare; $(block $page 'Start and check' | grep -v 'backup verify')"
    [ "$(query_leader 'table kept')" = 7 ] || die "a late prepare has not brought the data back"
    forget_data
    refuses 'restore them with --from' $prepare
    edit_settings "$new_stack" "BACKUP_S3_PATH=/mistyped"
    refuses 'have been used before' $prepare
}

old_compose() { "$stack/scripts/compose" "$@" >"$work/compose.log" 2>&1 </dev/null || die "Compose fails: $(tail "$work/compose.log")"; }
old_sql() { docker exec "$(container "postgres-$(leader)")" psql -XAtq -v ON_ERROR_STOP=1 -U postgres -c "$1"; }
old_services_work() { curl -fsS --fail-early -H "apikey: $(secret SERVICE_ROLE_KEY)" http://127.0.0.1:8000/{auth/v1/health,storage/v1/bucket,rest/v1/notes}; }

# The one-server stack, with files on its volume, a user, and a full backup from before the last rows and files.
start_old_server() {
    edit_settings "$stack" "${backups_in_s3[@]}" "BACKUP_S3_PATH=/old-$RANDOM"
    "$stack/scripts/prepare" >"$work/prepare.log"
    limits_kept >"$stack/docker-compose.override.yml"
    old_compose up --no-start
    docker network connect --alias s3.gardenos.test gardenos-test_database "$network-s3"
    old_compose up -d
    await 180 "the old server works" whole
    old_sql "$application_sql; grant all on notes, notes_id_seq to service_role"
    await 180 "its services work" old_services_work
    user_and_bucket http://127.0.0.1:8000
    "$stack/scripts/backup" full >"$work/last" 2>&1 || die "the backup fails: $(tail "$work/last")"
    rm -f "$work/shared/ledger"
    ANON_KEY=$(secret ANON_KEY) SERVICE_ROLE_KEY=$(secret SERVICE_ROLE_KEY) timeout 10 "$project/deploy/kubernetes/tests/clients.py" run "$work/shared/ledger" || true
}

gardenos_move() {
    local path steps
    namespace=gardenos
    start_old_server
    steps=$(block $page 'Move from one server')
    bash -euc "${steps//\/opt\/gardenos-prod/$stack}" >"$work/typed" 2>&1 </dev/null || die "this fails: $steps"$'\n'"$(tail "$work/typed")"
    path=$(secret BACKUP_S3_PATH)
    grep -qx "BACKUP_S3_PATH=$path" "$work/typed" || die "the steps do not show the path of the backups"
    [ -z "$(docker ps -q --filter label=com.docker.compose.project=gardenos-test)" ] || die "the old server still runs"
    docker network disconnect gardenos-test_database "$network-s3"
    rm -rf "$new_stack"/{.env,.env.production,certs,runtime}
    refuses 'unpack secrets.tar' "$prepare --from $path"
    tar -C "$stack" -cf "$work/clone/secrets.tar" .env.production certs
    typed "$(block $page 'Move from one server' 2)"
    edit_settings "$new_stack" "${for_three_servers[@]}"
    refuses 'has no backup in /mistyped' "$prepare --from /mistyped"
    restore_from "$path" 'Move from one server' 3
    refuses 'the cluster has volumes with data' "$prepare --from $path"
}

# restore_from PATH HEADING BLOCK: the same keys, user, rows and files must work afterwards.
restore_from() {
    local steps
    steps=$(block $page "$2" "$3")
    typed "${steps//\/gardenos-20270101T120000Z/$1}"
    typed "$(block $page 'Start and check')"
    await 120 "the stack is whole" is_whole
    await 30 "the balancer reaches the gateway" api /auth/v1/token?grant_type=password -d '{"email": "gardener@example.org", "password": "of-the-gardener-0123456789"}'
    users check || die "the restored stack lacks data"
}

# ---- faults --------------------------------------------------------------------------------------------------

# lose_node kill|cut NODE [control]: the node has the leader.
lose_node() {
    local since
    say "$1 $2${3:+, with DNS and the API server down}"
    lead_on "$2"
    start_users
    echo "    Realtime is on $(kubectl get pods -l app=realtime -o 'jsonpath={.items[0].spec.nodeName}')"
    [ -z "${3:-}" ] || power_off control
    since=$(now)
    if [ "$1" = kill ]; then power_off "$2"; else cut_off "$2"; fi
    works_again "$since" 15 rows files sign-in
    [ -n "${3:-}" ] || works_again "$since" 120 "${subscribers[@]}"
    [ -z "${3:-}" ] || power_on control
    if [ "$1" = kill ]; then power_on "$2"; else reconnect "$2"; fi
    finish_users
}

gardenos_kills() {
    namespace=gardenos
    lose_node kill node1
    lose_node kill node2
    lose_node kill node3
    lose_node kill node3 control
}

gardenos_cuts() {
    namespace=gardenos
    lose_node cut node1
    lose_node cut node2
    lose_node cut node3
    lose_node cut node3 control
}

# fail_over KIND...
fail_over() {
    local since node
    node=$(node_of "$(leading_pod)") since=$(now)
    power_off "$node"
    works_again "$since" 15 "$@"
    power_on "$node"
}

# delay_s3 -A|-D: adds or deletes the delay. Open connections are reset.
delay_s3() {
    local port
    if [ "$1" = -A ]; then
        docker exec --detach "$network-s3" sh -c 'echo $$ >/run/delay.pid; exec /clone/deploy/kubernetes/tests/delay.py 8333 8443'
    else
        stop_process s3 delay
    fi
    for port in 8333 8443; do on s3 iptables -t nat "$1" PREROUTING -p tcp --dport "$port" -j REDIRECT --to-ports $((port + 1)); done
    on s3 conntrack -F 2>/dev/null
    await 30 "S3 responds" in_bucket '' -o /dev/null -w '%{time_total}' >/dev/null
    echo "    a request to S3 takes $(cat "$work/last") s"
}

gardenos_s3() {
    local outage=(INPUT -p tcp -m multiport --dports '8333,8443' -j DROP)
    namespace=gardenos
    say "a failover with 100 ms to S3"
    delay_s3 -A
    start_users
    fail_over rows files sign-in
    finish_users
    delay_s3 -D
    say "a failover while S3 is down"
    start_users
    on s3 iptables -A "${outage[@]}"
    fail_over rows sign-in
    on s3 iptables -D "${outage[@]}"
    finish_users
}

# ---- operations ----------------------------------------------------------------------------------------------

# under_users WHAT COMMAND...: prints the longest time without an acknowledgement.
under_users() {
    say "$1"
    start_users
    "${@:2}"
    finish_users
    on admin deploy/kubernetes/tests/clients.py gaps /shared/ledger
}

drain() {
    lead_on node3
    typed "$(block $agent_page 'Reboot a server' | sed 's/-n garden /-n gardenos /')"
    typed "$(block $agent_page 'Reboot a server' 2 | sed 's/-n garden /-n gardenos /')"
}

update() {
    new_image
    typed "$(block $page 'Update')"
    all_run_new_image || die "a member still has the old image"
}

restart_all() { power_off node{1,2,3} && power_on node{1,2,3} && await 400 "the users work" users recovered "$(now)" rows; }

gardenos_operations() {
    namespace=gardenos
    under_users "a drain" drain
    under_users "a new image" update
    under_users "all nodes restarted" restart_all
    lead_on node3
    under_users "a node replaced" replace_node3 $page
}

diary() { api /storage/v1/object/letters/diary "$@"; }
diary_is() { [ "$(diary)" = "$1" ]; }

gardenos_restore() {
    local target second steps
    namespace=gardenos
    start_users
    diary -H 'x-upsert: true' -d before -o /dev/null
    sleep 1
    second=$(date +%s) && target=$(date -u -d "@$second" '+%F %T+00')
    sleep 1
    diary -H 'x-upsert: true' -d after -o /dev/null
    query_leader "insert into notes(text) values ('a mistake')"
    steps=$(block $page 'Restore to an earlier time')
    typed "$(sed "s/2027-01-02 09:30:00+00/$target/; s/exec -it/exec/; s/gardenctl restore .*/& --force/" <<<"$steps")"
    await 240 "all users work" users recovered "$(now)" rows files sign-in "${subscribers[@]}"
    stop_users
    [ "$(query_leader "select count(*) from notes where text = 'a mistake'")" = 0 ] || die "the mistake is still there"
    await 120 "an overwritten file is back" diary_is before
    users check "$second" || die "data from before the target is missing"
    typed "$(block $page 'Restore to an earlier time' 2 | sed 's/exec -it/exec/; s/gardenctl restore .*/& --force/')"
    typed "$(block $page 'Backups')"
}

# All volumes are lost. Applying the old manifests must not lead to an empty database, or to the data of the move.
gardenos_loss() {
    local path
    namespace=gardenos path=$(new_setting BACKUP_S3_PATH)
    edit_settings "$new_stack" "BACKUP_S3_PATH=$(secret BACKUP_S3_PATH)"
    refuses 'use the current settings' $prepare
    edit_settings "$new_stack" "BACKUP_S3_PATH=$path"
    start_users
    stop_users
    await 120 "the last commit is archived" is_archived "$(query_leader 'select pg_walfile_name(pg_switch_wal())')"
    forget_data
    typed 'kubectl create namespace gardenos; kubectl apply -k deploy/gardenos-prod/runtime/kubernetes'
    creates_nothing 1 2 3
}

gardenos_recovery() {
    namespace=gardenos
    refuses 'the backups of a later cluster' "$prepare --from $(secret BACKUP_S3_PATH)"
    restore_from "$(new_setting BACKUP_S3_PATH)" 'All three servers are lost' 1
}

is_archived() { [ "$(query_leader "select last_archived_wal >= '$1' from pg_stat_archiver")" = t ]; }
