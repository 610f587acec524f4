# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test: backups, the archive and what is restored from them, in the volume and in S3. Sourced.
# shellcheck disable=SC2154 # project, work, cache and stack are set by the test

backups() {
    local moment rows
    start_writer
    finish writer
    "$stack/scripts/backup" full >"$work/backup.log" 2>&1 || { tail "$work/backup.log" && die "the backup fails"; }
    "$stack/scripts/backup" check >>"$work/backup.log" 2>&1 || { tail "$work/backup.log" && die "the check fails"; }
    sql 5000 "create table pitr(t text); insert into pitr values ('kept')" 
    rows=$(sql 5000 'select count(*) from ledger')
    sleep 1
    moment=$(sql 5000 'select clock_timestamp()')
    sleep 1
    sql 5000 "insert into pitr values ('a mistake'); drop table ledger"
    sql 5000 'select pg_switch_wal()' >/dev/null
    "$stack/scripts/backup" check >>"$work/backup.log" 2>&1
    "$stack/scripts/backup" info | sed 's/^/    /'
    "$stack/scripts/restore-drill" --time "$moment" --query 'select * from pitr' --query 'select count(*) from ledger' | tee "$work/drill.log" | sed 's/^/    /'
    grep -qx "$rows" "$work/drill.log" || die "the drill does not have the $rows rows of the target time"
    ! grep -q mistake "$work/drill.log" || die "the drill has rows from after the target time"
    "$stack/scripts/restore-cluster" --yes --time "$moment" >"$work/restore.log" 2>&1 || { tail -n 40 "$work/restore.log" && die "the restore fails"; }
    wait_for 120 "the cluster is healthy after the restore" whole
    [ "$(sql 5000 'select count(*) from ledger')" = "$rows" ] || die "the row count differs from that at the target time"
    [ "$(sql 5000 'select * from pitr')" = kept ] || die "the data differs from that at the target time"
    none_lost
    quietly "$stack/scripts/restore-cluster" --finish --yes
    # A node that has lost everything comes back from the repository, not from the primary.
    [ "$(leader)" != 3 ] || wait_for 180 "node 3 is a standby" switched_from gardenos-postgres-3-prod
    compose rm -sf postgres-3 >/dev/null 2>&1
    docker volume rm gardenos-test_postgres-3-data >/dev/null
    compose up -d --no-deps postgres-3 >/dev/null 2>&1
    wait_for 120 "a lost node is back" whole
    docker exec gardenos-postgres-3-prod grep -q '^LABEL: pgBackRest' /var/lib/postgresql/data/pgdata/backup_label.old ||
        die "not from the repository"
    echo "    it came from the repository"
    sql 5000 "drop table pitr"
}

# A segment is missing from the archive, so only --accept-short restores its end.
short_archive() {
    local name segment
    sql 5000 'create table chapters(name text)'
    quietly "$stack/scripts/backup" diff
    for name in a b c; do
        sql 5000 "insert into chapters values ('$name')"
        [ "$name" != b ] || segment=$(sql 5000 'select pg_walfile_name(pg_current_wal_lsn())')
        quietly "$stack/scripts/backup" check
    done
    docker exec gardenos-postgres-1-prod find /var/lib/pgbackrest/archive -name "$segment-*" -print -delete | grep -q . || die "$segment is not archived"
    ! "$stack/scripts/restore-cluster" --yes >"$work/restore.log" 2>&1 || die "a restore ends at a gap without --accept-short"
    grep -e --accept-short "$work/restore.log" | sed 's/^/    /' || { cat "$work/restore.log" && die "the option is not named"; }
    declined 'last restored' restore-cluster --accept-short
    [ "$(chapters)" = abc ] || die "a refused restore has changed the data"
    hung_up_at 'Stopping the cluster' restore-cluster --accept-short
    [ "$(chapters)" = a ] || die "the database has the chapters '$(chapters)', not those before the gap"
    none_lost
    quietly "$stack/scripts/restore-cluster" --finish --yes
    sql 5000 'drop table chapters'
}

# use_s3: an S3 server whose certificate is from the stack's CA.
use_s3() {
    local key
    key=$(openssl rand -hex 20)
    start_s3 "$stack/certs/ca" --network gardenos-test_database --network-alias s3.gardenos.test
    settings_are BACKUP_TYPE=s3 BACKUP_S3_ENDPOINT=s3.gardenos.test:9000 BACKUP_S3_REGION=us-east-1 BACKUP_S3_BUCKET=gardenos-backups \
        "BACKUP_S3_KEY=${key:0:20}" "BACKUP_S3_KEY_SECRET=$key" BACKUP_S3_CA_FILE=/etc/gardenos/certs/ca.crt
}

# Repeats the backup test with S3, then returns to the volume.
backups_s3() {
    local objects
    use_s3
    objects=$(objects_in_s3)
    [ "$objects" = 0 ] || die "the bucket is not empty"
    in_volume >"$work/volume.before"
    backups
    objects=$(objects_in_s3)
    [ "$objects" -gt 20 ] || die "there are $objects objects in the bucket"
    in_volume | cmp - "$work/volume.before" || die "something was written to the volume"
    echo "    $objects objects in the bucket, the volume is as it was"
    # An endpoint with a certificate from another CA must be rejected.
    settings_are BACKUP_S3_CA_FILE=
    ! "$stack/scripts/backup" check >"$work/backup.log" 2>&1 || die "a certificate of an unknown authority is accepted"
    grep -qi certificate "$work/backup.log" || { tail "$work/backup.log" && die "it fails for another reason"; }
    settings_are BACKUP_TYPE=local
    # A running archive-push keeps its old settings; the next one writes to the volume.
    wait_for 90 "WAL goes to the volume again" "$stack/scripts/backup" check
    docker rm -fv "$s3" >/dev/null
}

# settings_are KEY=VALUE...: changes the settings and applies them to the containers.
settings_are() {
    local pair
    for pair in "$@"; do sed -i "s|^${pair%%=*}=.*|$pair|" "$stack/.env.production"; done
    "$stack/scripts/configure" >/dev/null
}

in_volume() { docker run --rm --user 0 --volume gardenos-test_backups:/volume --entrypoint find gardenos/postgres:15 /volume -type f | sort; }

# Problems reach a mail server on the host's loopback address, and stop the heartbeat. watch.py has the checks that need no
# container.
alerts() {
    local mail heartbeat
    /usr/bin/python3 "$stack/tests/inbox.py" >>"$work/inbox" 9>&- &
    clients["inbox"]=$!
    wait_for 30 "the mail server listens" test -s "$work/inbox"
    read -r mail heartbeat <"$work/inbox"
    settings_are SMTP_HOST=127.0.0.1 "SMTP_PORT=$mail" SMTP_ADMIN_EMAIL=garden@example.org ALERT_EMAIL=owner@example.org "HEARTBEAT_URL=http://127.0.0.1:$heartbeat/beat"
    watch_sends 0 'a test of the alerts,/beat' --test
    watch_sends 0 '' backup full
    agents_do verify
    wait_for 300 "the heartbeat is sent" beats
    docker exec gardenos-postgres-1-prod chmod 500 /var/lib/pgbackrest/backup/gardenos
    watch_sends 1 'scripts/backup diff has failed' backup diff
    watch_sends 1 "gardenctl doctor reports * in the check 'backups'*"
    # Neither a second mail nor a heartbeat.
    watch_sends 1 ''
    docker exec gardenos-postgres-1-prod chmod 750 /var/lib/pgbackrest/backup/gardenos
    watch_sends 0 '' backup diff
    echo 0 >"$stack/runtime/files-saved"
    watch_sends 1 '*the uploaded files have no backup of the last 26 hours*' --quick
    watch_sends 0 '' backup-files due
    wait_for 300 "the heartbeat is sent again" beats
    bash -c 'source "$0/scripts/lib.sh" && recovery_digest' "$stack" >"$stack/runtime/saved-secrets"
    with_setting BACKUP_S3_BUCKET another watch_sends 1 'the secrets that are saved for a recovery are out of date'
    watch_sends 0 '*/beat'
    docker stop gardenos-{postgres,etcd}-3-prod >/dev/null
    watch_sends 1 'gardenctl doctor reports *' --quick
    docker start gardenos-{postgres,etcd}-3-prod >/dev/null
    wait_for 300 "the heartbeat is sent again" beats
    docker stop gardenos-haproxy-prod >/dev/null
    watch_sends 1 'haproxy does not work: Exited*' --quick
    docker start gardenos-haproxy-prod >/dev/null
    wait_for 300 "the heartbeat is sent again" beats
    docker exec gardenos-postgres-1-prod gardenctl pause gardenos --wait >/dev/null
    watch_sends 1 "gardenctl doctor reports WARN in the check 'leader'*" --quick
    docker exec gardenos-postgres-1-prod gardenctl resume gardenos --wait >/dev/null
    wait_for 300 "the heartbeat is sent again" beats
    docker exec gardenos-postgres-1-prod bash -c 'for _ in {1..200}; do exec {session}<>/dev/tcp/haproxy/5000; done' 2>/dev/null || true
    watch_sends 1 'haproxy has rejected clients that exceeded its limits'
    kill "${clients["inbox"]}"
    unset 'clients["inbox"]'
    settings_are SMTP_HOST= ALERT_EMAIL= HEARTBEAT_URL=
}

beats() { : >"$work/inbox" && "$stack/scripts/watch" --quick && grep -qx /beat "$work/inbox"; }

# watch_sends STATUS PATTERN [ARGUMENTS]: the pattern is for the subjects and paths that arrive.
watch_sends() {
    local status=0 sent
    : >"$work/inbox"
    "$stack/scripts/watch" "${@:3}" >"$work/watch.log" 2>&1 || status=$?
    sent=$(sed 's/^Subject: [^:]*: //' "$work/inbox" | paste -sd ,)
    # shellcheck disable=SC2053 # a pattern
    [[ $status == "$1" && $sent == $2 ]] || { cat "$work/watch.log" && die "watch ${*:3} exits with $status and sends '$sent'; expected $1 and '$2'"; }
    [ -z "$sent" ] || echo "    received: $sent"
}
