# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test: uploaded files during changes of leader, and during a backup. Sourced.
# shellcheck disable=SC2154 # work and stack are set by the test

stored_versions() { docker exec gardenos-storage-prod find /var/lib/storage/gardenos/gardenos/letters -type f -printf '%f\n' | sort; }
listed_versions() { sql 5000 "select version from storage.objects where bucket_id = 'letters'" | sort; }

overwrite_through_changes_of_leader() {
    local round since old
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
    [ "$(field files failed)" -gt 0 ] || die "no upload was interrupted"
    [ "$(field files lost)" = 0 ] || die "a change of leader has destroyed files"
    reports 'deleted 0 files' "$stack/scripts/purge-files"
    wait_for 300 "overwritten files are gone after a minute" only_listed_files_remain
    [[ $("$stack/scripts/smoke") != *'not delayed'* ]] || die "the smoke test warns although deletions are delayed"
    without_delay reports 'Storage are not delayed' "$stack/scripts/smoke"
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
