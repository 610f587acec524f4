# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test that run the procedures of docs/gardenos/operate.md. Sourced.
# shellcheck disable=SC2154 # project, work and stack are set by the test

etcd_member_lost() {
    start_writer
    sleep 2
    docker rm -f gardenos-etcd-2-prod >/dev/null
    docker volume rm gardenos-test_etcd-2-data >/dev/null
    sleep 5
    "$stack/scripts/replace-etcd-member" 2 | sed 's/^/    /'
    sleep 3
    finish_writer 5
    whole || die "the cluster is not healthy"
    none_lost
}

# All etcd members are lost.
etcd_lost() {
    start_writer
    sleep 2
    compose rm -sf etcd-1 etcd-2 etcd-3 >/dev/null 2>&1
    docker volume rm gardenos-test_etcd-{1,2,3}-data >/dev/null
    sed -i 's/^ETCD_\([123]\)_STATE=.*/ETCD_\1_STATE=new/' "$stack/.env.production"
    compose up -d etcd-1 etcd-2 etcd-3 >/dev/null 2>&1
    # `whole` is not enough: the primary continues until its lease expires, even with an empty etcd.
    wait_for 90 "etcd knows the cluster again" known_to_etcd
    wait_for 90 "the cluster is healthy with a new etcd" whole
    finish writer
    none_lost
}

# etcd is down for three leases. All members respond to the leader, so neither the leader nor the timeline may change.
etcd_away() {
    local before node etcd=(gardenos-etcd-{1,2,3}-prod)
    before=$(leadership)
    node=$(leader)
    start_writer
    sleep 2
    docker stop "${etcd[@]}" >/dev/null
    sleep 20
    wait_for 60 "rows are written while etcd is down" acknowledged_after "$(first)"
    goes_on_without_etcd "$node" 1 || die "the leader does not report failsafe mode"
    docker start "${etcd[@]}" >/dev/null
    wait_for 60 "the leader has its lease again" goes_on_without_etcd "$node" 0
    wait_for 60 "the cluster is healthy" whole
    finish_writer 2
    [ "$(leadership)" = "$before" ] || die "the leadership changed from $before to $(leadership)"
    none_lost
}

# goes_on_without_etcd NODE 1|0: whether the node's failsafe metric has this value.
goes_on_without_etcd() { rest "$1" /metrics | grep "^patroni_failsafe_mode_is_active{.*} $2\$" >/dev/null; }
leadership() { echo "node $(leader) on timeline $(sql 5000 'select left(pg_walfile_name(pg_current_wal_lsn()), 8)')"; }

known_to_etcd() {
    [ -n "$(docker exec gardenos-etcd-1-prod etcdctl --endpoints=https://127.0.0.1:2379 get --print-value-only /service/gardenos/initialize)" ]
}

new_certificates() {
    local before
    before=$(served)
    start_writer
    sleep 1
    "$stack/scripts/make-certs" --renew >/dev/null
    "$stack/scripts/reload"
    wait_for 30 "new certificates are served" other_than "$before"
    # A failover is the proof that all parts still trust each other.
    docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --force >/dev/null
    wait_for 60 "the cluster is healthy after a switchover" whole
    finish writer
    none_lost
}

new_authority() {
    local n
    start_writer
    quietly "$stack/scripts/make-certs" --renew-ca
    quietly "$stack/scripts/configure"
    "$stack/scripts/reload"
    ! "$stack/scripts/make-certs" --renew 2>/dev/null || die "a CA that etcd does not know has signed"
    for n in 1 2 3; do
        quietly compose restart "etcd-$n"
        wait_for 60 "etcd-$n responds" etcd_is_healthy "$n"
    done
    finish_writer 5
    new_certificates
    # A new connection to etcd shows that it trusts the new certificates.
    known_to_etcd || die "etcd rejects the new certificates"
}

etcd_is_healthy() { docker exec "$(container "etcd-$1")" etcdctl --endpoints=https://127.0.0.1:2379 endpoint health >/dev/null 2>&1; }

served() {
    local port
    for port in 8008 8009 8010; do
        openssl s_client -connect "localhost:$port" </dev/null 2>/dev/null | openssl x509 -noout -serial
    done
    for port in 5432 5433 5434; do
        openssl s_client -starttls postgres -connect "localhost:$port" </dev/null 2>/dev/null | openssl x509 -noout -serial
    done
}

other_than() {
    local now
    now=$(served)
    [ "$(echo "$now" | wc -l)" = 6 ] && ! grep -qxF "$1" <<<"$now"
}

# An additional label simulates a new build of the image.
minor_upgrade() {
    local before wanted n
    before=$(docker image inspect -f '{{.Id}}' gardenos/postgres:15)
    printf 'FROM gardenos/postgres:15\nLABEL rebuilt=yes\n' | docker build -q -t gardenos/postgres:15 - >/dev/null
    wanted=$(docker image inspect -f '{{.Id}}' gardenos/postgres:15)
    [ "$wanted" != "$before" ] || die "the image is the same"
    replaces_nothing compose up -d haproxy
    start_writer
    sleep 1
    "$stack/scripts/upgrade-nodes" 2>&1 | sed 's/^/    /'
    sleep 1
    finish_writer 5
    for n in 1 2 3; do
        [ "$(docker inspect -f '{{.Image}}' "gardenos-postgres-$n-prod")" = "$wanted" ] || die "node $n has the old image"
    done
    whole || die "the cluster is not healthy"
    none_lost
    replaces_nothing "$stack/scripts/upgrade-nodes"
    # The scripts start services with --no-deps, and operators without.
    replaces_nothing compose up -d --no-deps haproxy
    replaces_nothing compose up -d postgres-1 postgres-2 postgres-3 haproxy
}

# replaces_nothing COMMAND...: checks that the command succeeds, and that the stack has the same containers afterwards.
replaces_nothing() {
    compose ps -q | sort >"$work/containers"
    "$@" >"$work/repeated.log" 2>&1 || { cat "$work/repeated.log" && die "'$*' fails"; }
    compose ps -q | sort | cmp -s - "$work/containers" || { cat "$work/repeated.log" && die "'$*' replaces a container"; }
}

more_connections() {
    local port
    settings_are MAX_CONNECTIONS=300
    start_writer
    quietly "$stack/scripts/upgrade-nodes"
    finish_writer 5
    for port in 5432 5433 5434; do [ "$(sql "$port" 'show max_connections')" = 300 ] || die "MAX_CONNECTIONS is not in force on port $port"; done
    none_lost
    settings_are MAX_CONNECTIONS=200
}

replace_node() {
    local standby=1
    [ "$(leader)" != 1 ] || standby=2
    ! "$stack/scripts/replace-node" "$(leader)" 2>/dev/null || die "the leader's data is thrown away"
    start_writer
    sleep 1
    "$stack/scripts/replace-node" "$standby" 2>&1 | sed 's/^/    /'
    finish_writer 5
    none_lost
}

# The local set-up of an earlier release always logs in as gardenos_developer.
earlier_setup_writes() {
    local password
    password=$("$stack/scripts/developer-settings" --read-write | sed -n 's/^DEVELOPER_PASSWORD=//p')
    psql -XAtqw "$(dsn 5000 gardenos_developer) password=$password" -c "$1" || die "the set-up of an earlier release cannot write"
}

rotate_secrets() {
    local old old_developer old_writer change='update counters set hits = hits where false'
    old=$(secret POSTGRES_PASSWORD)
    earlier_setup_writes "$change"
    "$stack/scripts/developer-settings" --read-write --own-role >/dev/null
    "$stack/scripts/developer-settings" >/dev/null
    old_writer=$(dsn 5000 gardenos_developer_rw DEVELOPER_RW_PASSWORD)
    psql -XAtq "$old_writer" -c "$change" || die "a read-only set-up stops another developer's writes"
    old_developer=$(dsn 5000 gardenos_developer DEVELOPER_PASSWORD)
    # An existing session must survive the rotation.
    start_writer
    sleep 1
    "$stack/scripts/rotate-secrets" >"$work/rotate.log" 2>&1 || { cat "$work/rotate.log" && die "the rotation fails"; }
    ! grep -qF -e "$old" -e "$(secret POSTGRES_PASSWORD)" "$work/rotate.log" || die "a password is printed"
    finish_writer 5
    [ "$old" != "$(secret POSTGRES_PASSWORD)" ] || die "the password is the same"
    ! PGPASSWORD=$old psql -XAtqw "host=localhost port=5000 user=postgres dbname=postgres sslmode=require" -c 'select 1' 2>/dev/null ||
        die "the old password is still valid"
    ! psql -XAtqw "$old_developer" -c 'select 1' 2>/dev/null || die "the developers' old password is still valid"
    psql -XAtq "$(dsn 5000 gardenos_developer DEVELOPER_PASSWORD)" -c 'select 1' >/dev/null
    ! psql -XAtqw "$old_writer" -c 'select 1' 2>/dev/null || die "the old password of the developers who write is still valid"
    psql -XAtq "$(dsn 5000 gardenos_developer_rw DEVELOPER_RW_PASSWORD)" -c "$change"
    sql 5000 'select 1' >/dev/null
    psql -XAtq "$(dsn 5000 authenticator AUTHENTICATOR_PASSWORD)" -c 'select 1' >/dev/null
    curl -fsS -o /dev/null -u "admin:$(secret STATISTICS_PASSWORD)" http://localhost:7000/stats || die "the statistics do not know the new password"
    # A switchover and a new standby exercise the new replication, rewind and REST passwords.
    docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --force >/dev/null
    wait_for 60 "the cluster is healthy after a switchover" whole
    replace_node
    # A rotation that was interrupted before the roles were changed.
    sed -i 's/^MONITOR_PASSWORD=.*/MONITOR_PASSWORD=changed0123456789changed0123456789/' "$stack/.env.production"
    "$stack/scripts/rotate-secrets" --apply >/dev/null
    psql -XAtq "$(dsn 5000 gardenos_monitor MONITOR_PASSWORD)" -c 'select 1' >/dev/null
}

# Upgrades from 15 to 17 (from the next Debian release) with backups in S3, rolls back, and upgrades again with local backups.
major_upgrade() {
    image_of_17
    # With a service that needs a healthy HAProxy.
    stand_ins >/dev/null
    settings_are "COMPOSE_PROFILES=$(secret COMPOSE_PROFILES),rest"
    compose up -d --no-deps rest gateway >>"$work/up.log" 2>&1
    ! "$stack/scripts/upgrade-major" gardenos/postgres:15 2>/dev/null || die "an upgrade to the same version"
    start_writer
    sleep 1
    finish writer
    sql 5000 "create database shop"
    sql 5000 "create sequence numbers start 500; select nextval('numbers')" >/dev/null
    # As after a migration from Supabase with an earlier release.
    sql 5000 "create role moved; grant anon to moved granted by supabase_admin; grant all on all functions in schema extensions to moved"
    sql 5000 "create extension pg_cron schema extensions; select cron.schedule('0 3 1 1 *', 'select 1')" >/dev/null
    edit_config --pg max_locks_per_transaction=99 --pg log_min_duration_statement=1234 --set maximum_lag_on_failover=null
    upgrade_is_tried_first
    use_s3
    "$stack/scripts/backup" check >"$work/backup.log"
    upgraded
    sql 5000 "create table of_17()"
    goes_back
    "$stack/scripts/backup" check >"$work/backup.log" || die "the old version does not return to its repository in S3"
    settings_are BACKUP_TYPE=local
    edit_config --set 'slots.cdc={"type": "logical", "database": "postgres", "plugin": "test_decoding"}'
    wait_for 120 "the declared slot on all nodes" slot_is 3
    wait_for 60 "the cluster is healthy" whole
    upgraded
    wait_for 60 "the declared slot exists again" slot_is 1
    [ "$(sql 5000 "select count(*) from pg_logical_slot_peek_changes('cdc', null, null) where data like '%counters%'")" = 0 ] ||
        die "a consumer would receive the restored rows again"
    edit_config --set slots.cdc=null
    wait_for 60 "the cluster is healthy" whole
    "$stack/scripts/upgrade-major" --done | sed 's/^/    /'
    docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --force >/dev/null
    wait_for 60 "the cluster is healthy after a switchover" whole
    "$stack/scripts/backup" check >"$work/backup.log" 2>&1 || { tail "$work/backup.log" && die "the archive does not work"; }
}

edit_config() { docker exec gardenos-postgres-1-prod gardenctl edit-config gardenos --force --quiet "$@" >/dev/null; }
shown_config() { docker exec gardenos-postgres-1-prod gardenctl show-config gardenos | grep .; }

# With a configuration and passwords that have changed since the upgrade.
goes_back() {
    local config
    # The writer's rows since the upgrade are given up on purpose.
    grep -vxFf <(sql 5000 "select n from ledger where at > '$(date -Ins -r "$stack/runtime/upgrade/image" | tr , .)'") "$(ledger)" >"$work/before-upgrade"
    mv "$work/before-upgrade" "$(ledger)"
    edit_config --pg log_min_duration_statement=4321
    config=$(shown_config)
    quietly "$stack/scripts/rotate-secrets"
    declined 'gives up all writes since the upgrade of 20.* (about [1-9][0-9]* transactions' upgrade-major --back
    hung_up_at 'without them?' upgrade-major --back
    wait_for 60 "port 5000 accepts writes" writable
    [[ $(sql 5000 'show server_version') == 15.* ]] || die "not the old version"
    [ -z "$(sql 5000 "select to_regclass('of_17')")" ] || die "not the old data"
    diff <(echo "$config") <(shown_config) || die "the way back changes the configuration"
    none_lost
}

# PostgreSQL 17 has no adminpack.
upgrade_is_tried_first() {
    local started
    started=$(docker inspect -f '{{.State.StartedAt}}' gardenos-haproxy-prod)
    sql 5000 'create extension adminpack'
    ! "$stack/scripts/upgrade-major" gardenos/postgres:17 >"$work/upgrade.log" 2>&1 || die "an impossible upgrade succeeds"
    grep -q adminpack "$work/upgrade.log" || { cat "$work/upgrade.log" && die "the obstacle is not named"; }
    [ "$started" = "$(docker inspect -f '{{.State.StartedAt}}' gardenos-haproxy-prod)" ] || die "an impossible upgrade has interrupted the clients"
    sql 5000 'drop extension adminpack'
}

upgraded() {
    local config
    config=$(shown_config)
    # This client bypasses HAProxy.
    client writer writer --dsn "$(dsn $((5431 + $(leader))))" --ledger "$(ledger)" --first "$(($(first) + 1000))"
    wait_for 60 "a client writes to the leader's own port" acknowledged_after "$(first)"
    hung_up_at 'blocking client access' upgrade-major gardenos/postgres:17
    finish writer
    wait_for 60 "port 5000 accepts writes" writable
    diff <(echo "$config") <(shown_config) || die "the upgrade changes the configuration"
    [ "$(sql 5000 'show max_locks_per_transaction')" = 99 ] || die "a parameter of edit-config is not in force"
    [[ $(sql 5000 'show server_version') == 17.* ]] || die "not the new version"
    [ "$(sql 5000 "select nextval('numbers')")" -gt 500 ] || die "the sequence was reset"
    [ "$(sql 5000 'select count(*) from cron.job')" = 1 ] || die "the job of pg_cron is missing"
    "$stack/scripts/smoke"
    wait_for 60 "the cluster is healthy" whole
    none_lost
}
