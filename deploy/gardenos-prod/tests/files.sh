# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test: uploaded files during changes of leader, and during a backup. Sourced.
# shellcheck disable=SC2154 # project, work, cache and stack are set by the test

stored_versions() { docker exec gardenos-storage-prod find /var/lib/storage/gardenos/gardenos/letters -type f -printf '%f\n' | sort; }
listed_versions() { sql 5000 "select version from storage.objects where bucket_id = 'letters'" | sort; }

overwrite_through_changes_of_leader() {
    local round since old token
    token=$(user_token)
    /usr/bin/python3 "$stack/tests/users.py" http://localhost:8000 "$(secret ANON_KEY)" "$token" >"$work/client-users.json" 2>"$work/client-users.err" &
    clients["users"]=$!
    /usr/bin/python3 "$stack/tests/overwrites.py" http://localhost:8000 "$(secret SERVICE_ROLE_KEY)" >"$work/client-files.json" 2>"$work/client-files.err" &
    clients["files"]=$!
    for round in {1..11}; do
        old=$(container "postgres-$(leader)") since=$(listed_versions)
        wait_for 120 "files are overwritten" versions_differ_from "$since" >/dev/null
        if [ "$round" -le 10 ]; then
            wait_for 180 "a switchover" switched_from "$old" >/dev/null
        else
            crash_container "postgres-$(leader)"
            wait_for 120 "writes resume without the leader" writable
            docker update --restart unless-stopped "$old" >/dev/null
            docker start "$old" >/dev/null
            whole_again
        fi
    done
    finish files
    finish users
    [ "$(field files failed)" -gt 0 ] || die "no upload was interrupted"
    [ "$(field files lost)" = 0 ] || die "a change of leader has destroyed files"
    report_pause "a file was unavailable" "$(field files longest_wait_s)" 60
    [ "$(field users users_failed)" = 0 ] || { grep /user "$work/client-users.err" && die "a change of leader leads users to the login page"; }
}

user_token() {
    curl -fsS 'http://localhost:8000/auth/v1/token?grant_type=password' -H "apikey: $(secret ANON_KEY)" \
        -d '{"email": "gardener@example.org", "password": "of-the-gardener-0123456789"}' | grep -oP '"access_token": *"\K[^"]+'
}

# forty_users TOKEN [CURL OPTION...]: fails unless all requests succeed.
forty_users() {
    curl -fsS --fail-early "${@:2}" -H "apikey: $(secret ANON_KEY)" -H "Authorization: Bearer $1" 'http://localhost:8000/auth/v1/user?[1-40]' >/dev/null
}

# Constant traffic uses up the services' dead connections during the outage. Here they remain until afterwards.
quiet_changes_of_leader() {
    local round token file=http://localhost:8000/storage/v1/object/letters/quiet key
    token=$(user_token) key="apikey: $(secret SERVICE_ROLE_KEY)"
    for round in {1..10}; do
        forty_users "$token" --parallel --parallel-immediate --no-progress-meter
        curl -fsS -o /dev/null -H "$key" -H 'x-upsert: true' -d "$round" "$file"
        sleep 2
        wait_for 180 "a switchover" switched_from "$(container "postgres-$(leader)")" >/dev/null
        forty_users "$token" || die "after a quiet period, a change of leader leads users to the login page"
        [ "$(curl -fsS -H "$key" "$file")" = "$round" ] || die "a file cannot be downloaded after a change of leader"
    done
    echo "    10 quiet changes of leader: 400 requests for the user and 10 downloads succeeded"
}

# The exit status of the command does not prove that the leader has changed.
switched_from() { switch_over && whole_again && [ "$(container "postgres-$(leader)")" != "$1" ]; }
whole_again() { wait_for 180 "the cluster is healthy" whole >/dev/null; }

versions_differ_from() { [ "$(listed_versions | comm -23 - <(echo "$1") | wc -l)" -ge 4 ]; }

only_listed_files_remain() {
    with_setting STORAGE_DELETE_AFTER_MINUTES 1 "$stack/scripts/purge-files" | grep -v 'deleted 0' || sleep 5
    [ "$(stored_versions)" = "$(listed_versions)" ]
}

overwrites() {
    supabase_up
    overwrite_through_changes_of_leader
    quiet_changes_of_leader
    reports 'deleted 0 files' "$stack/scripts/purge-files"
    wait_for 300 "overwritten files are gone after a minute" only_listed_files_remain
    quietly "$stack/scripts/smoke"
    without_delay reports 'FAILED: the deletions of this version of Storage are not delayed' "$stack/scripts/smoke" --wait 30
}

in_bucket() { curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user anybody:anything -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "$bucket_url/uploads$1"; }

# SeaweedFS keeps versions as the providers do. The nodes and Storage reach it in their own networks.
start_bucket() {
    conda seaweedfs "$cache/seaweedfs"
    echo '{"identities": [{"name": "test", "credentials": [{"accessKey": "anybody", "secretKey": "anything"}], "actions": ["Admin", "Read", "List", "Write"]}]}' >"$work/s3.json"
    docker run --detach --name "$s3" --network gardenos-test_database --network-alias bucket --volume "$cache/seaweedfs:/seaweedfs:ro" \
        --volume "$work/s3.json:/s3.json:ro" debian:bookworm-slim /seaweedfs/bin/weed server -dir=/tmp -ip=127.0.0.1 -ip.bind=0.0.0.0 \
        -master.volumeSizeLimitMB=100 -volume.max=50 -master.telemetry=false -s3 -s3.config=/s3.json >/dev/null
    bucket_url=http://$(docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$s3"):8333
    docker network connect --alias bucket gardenos-test_services "$s3"
    wait_for 120 "the bucket exists" in_bucket '' -X PUT -o /dev/null
}

# storage_uses KEY=VALUE...
storage_uses() {
    sql 5000 'delete from storage.objects'
    settings_are "$@"
    "$stack/scripts/reload" --signals-only
    quietly compose up -d --no-deps storage
    wait_for 120 "every service of Supabase's is healthy" services_healthy
}

# The same on S3, and a restore to a time before an overwrite.
overwrites_s3() {
    supabase_up
    start_bucket
    storage_uses STORAGE_S3_ENDPOINT=http://bucket:8333 STORAGE_S3_BUCKET=uploads STORAGE_S3_KEY=anybody STORAGE_S3_KEY_SECRET=anything STORAGE_REGION=us-east-1
    "$stack/scripts/smoke" | grep 'warning: the bucket uploads keeps no versions' || die "a bucket without versions stops the stack, or gets no warning"
    in_bucket '?versioning=' -X PUT -H 'Content-Type: application/xml' \
        -d '<VersioningConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Status>Enabled</Status></VersioningConfiguration>'
    "$stack/scripts/repair-files" --check
    overwrite_through_changes_of_leader
    compose logs --no-color postgres-1 postgres-2 postgres-3 | grep -oP 'brought back \K\d+' |
        awk '{n += $1} END {print "    the new leaders brought back " n + 0 " files"}' || die "no change of leader has damaged a file, so the repair is not tested"
    quiet_changes_of_leader
    sql 5000 'create table chapters(name text)'
    quietly "$stack/scripts/backup" full
    start_writer
    write_chapter a
    write_chapter b
    restores_to a
    has_chapters a
    finish writer
    end_chapters
    storage_uses STORAGE_S3_ENDPOINT= STORAGE_S3_BUCKET=
    docker rm -fv "$s3" >/dev/null
}

receives() { sql 5000 "insert into notes(text) values ('$1')" && sleep 1 && grep -qx "$1" "$work/received"; }

# Longer than Realtime's attempts to reach the database.
long_outage() {
    supabase_up
    /usr/bin/python3 "$stack/tests/subscriber.py" http://localhost:8000 "$(secret SERVICE_ROLE_KEY)" >"$work/received" 9>&- &
    clients["subscriber"]=$!
    wait_for 60 "the subscriber receives rows" receives before
    docker stop gardenos-postgres-{1,2,3}-prod >/dev/null
    sleep 75
    docker start gardenos-postgres-{1,2,3}-prod >/dev/null
    wait_for 120 "the cluster is healthy" whole
    wait_for 120 "the subscriber receives rows again" receives after
    kill "${clients["subscriber"]}"
    unset 'clients["subscriber"]'
    wait_for 120 "every service of Supabase's is healthy" services_healthy
}

# without_delay COMMAND...: as with a version of Storage that deletes in another way.
without_delay() {
    : >"$stack/runtime/storage/delay-deletions.cjs"
    in_docker 'restart storage'
    "$@"
    configure
    in_docker 'restart storage'
}

backup_beside_uploads() {
    local uploads
    in_storage "open('large', 'wb').truncate(60_000_000)"
    in_storage "import time
while os.path.exists('large'): open('upload', 'w'); os.remove('upload'); time.sleep(0.01)" &
    uploads=$!
    "$stack/scripts/backup-files" full || die "an upload fails the backup of files"
    in_storage "os.remove('large')"
    wait "$uploads"
    # The last two backups lack this version.
    in_storage "open('overwritten', 'w')"
    "$stack/scripts/backup-files" diff
    in_storage "os.remove('overwritten')"
    sleep 1
    "$stack/scripts/backup-files" diff
    "$stack/scripts/backup-files" restore --all
    in_storage "os.remove('overwritten'); os.remove('large')" || die "a file of an earlier backup is not restored"
}

in_backups() { docker run --rm --user 0 --volume gardenos-test_backups:/backups --workdir /backups --entrypoint bash gardenos/postgres:15 -ec "$1"; }

# Version 0.4.0 has stored tar archives with pgBackRest.
released_archives() {
    local released=$work/released/deploy/gardenos-prod
    supabase_up
    mkdir -p "$work/released"
    git -C "$project" archive 0fb6b141 deploy/gardenos-prod/scripts | tar -C "$work/released" -x
    in_backups 'rm -rf uploads'
    in_storage "open('of 0.4.0 [1]', 'w').write('old'); os.setxattr('of 0.4.0 [1]', 'user.supabase.content-type', b'text/plain')"
    GARDENOS_ENV=$stack/.env.production "$released/scripts/backup-files" full
    in_storage "os.remove('of 0.4.0 [1]')"
    "$stack/scripts/backup-files" check
    "$stack/scripts/backup-files" restore
    in_storage "assert os.getxattr('of 0.4.0 [1]', 'user.supabase.content-type') == b'text/plain'" || die "an archive of version 0.4.0 is not restored"
    in_backups 'truncate -s -20 files/*'
    ! "$stack/scripts/backup-files" check 2>/dev/null || die "a damaged archive passes the check"
    in_backups 'rm -r files'
    for _ in {1..5}; do "$stack/scripts/backup-files" full >/dev/null; done
    [ "$("$stack/scripts/backup-files" info | wc -l)" = 4 ] || die "not the four backups of BACKUP_RETENTION_FULL are kept"
    in_storage "os.remove('of 0.4.0 [1]')"
    "$stack/scripts/backup-files" restore
    in_storage "os.remove('of 0.4.0 [1]')" || die "a file with brackets in its name is not restored"
    quietly "$stack/scripts/backup" full
    in_backups 'truncate -s -20 uploads/data/*/*'
    ! "$stack/scripts/restore-drill" >"$work/drill.log" 2>&1 || die "the drill passes with a damaged backup of the files"
    grep 'uploaded files' "$work/drill.log"
    in_backups 'rm -r uploads'
}

agents_do() { quietly docker exec gardenos-postgres-1-prod gardenctl backup "$@"; }

# due_saves KINDS: what the timer's command adds to the backups of the files.
due_saves() {
    local added
    "$stack/scripts/backup-files" info >"$work/files.before"
    quietly "$stack/scripts/backup-files" due
    added=$("$stack/scripts/backup-files" info | { grep -vxFf "$work/files.before" || true; } | cut -d - -f 2 | paste -sd ' ')
    [ "$added" = "$1" ] || die "the timer saves '$added' instead of '$1'"
}

# The files are saved once after each backup of the agents, and are checked after a trial restore.
files_follow_agents() {
    supabase_up
    in_storage "open('follows', 'w').write('the database')"
    quietly "$stack/scripts/backup" full
    due_saves ''
    agents_do now
    due_saves diff
    agents_do now --full
    agents_do now
    due_saves full
    due_saves ''
    in_backups 'cp -a uploads intact; truncate -s -20 uploads/data/*/*'
    agents_do verify
    ! "$stack/scripts/backup-files" due >"$work/due.log" 2>&1 || die "a damaged backup of the files goes unnoticed"
    in_backups 'rm -r uploads; mv intact uploads'
    ! "$stack/scripts/backup-files" due 2>"$work/due.log" || die "a failed check is forgotten"
    grep 'the last check' "$work/due.log"
    quietly "$stack/scripts/backup-files" check
    due_saves ''
    in_storage "os.remove('follows')"
}
