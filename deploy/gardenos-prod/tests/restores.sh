# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test: scripts/restore-cluster with rows and uploaded files, under a writer. Sourced.
# shellcheck disable=SC2154 # work and stack are set by the test

diary=http://localhost:8000/storage/v1/object/letters/diary
declare -A moment_of=() acknowledged_by=()

# write_chapter NAME: adds a row, overwrites the file, and notes the time.
write_chapter() {
    sql 5000 "insert into chapters values ('$1')"
    curl -fsS -o /dev/null -H "apikey: $(secret SERVICE_ROLE_KEY)" -H 'x-upsert: true' -d "$1" "$diary"
    acknowledged_by[$1]=$(first)
    moment_of[$1]=$(sql 5000 'select clock_timestamp()')
    sleep 1
    quietly "$stack/scripts/backup" diff
}

quietly() { "$@" >"$work/quiet.log" 2>&1 </dev/null || { tail -n 40 "$work/quiet.log" && die "this fails: $*"; }; }
chapters() { sql 5000 "select string_agg(name, '' order by name) from chapters"; }
full_backups() { "$stack/scripts/backup" info | grep 'full backup:'; }
diary_is() { [ "$(curl -fsS --max-time 20 -H "apikey: $(secret SERVICE_ROLE_KEY)" "$diary")" = "$1" ]; }

# has_chapters NAMES: checks the rows, the file and the writer's rows of the last chapter's time, and that writes work.
has_chapters() {
    local last=${1: -1} missing
    whole || die "the cluster lacks a leader or a standby"
    [ "$(chapters)" = "$1" ] || die "the database has the chapters '$(chapters)', not '$1'"
    wait_for 30 "the file is that of chapter $last" diary_is "$last"
    missing=$(awk -v last="${acknowledged_by[$last]}" '$1 <= last' "$(ledger)" | grep -cvxFf <(sql 5000 'select n from ledger')) || true
    [ "$missing" = 0 ] || die "$missing rows from before the target are missing"
    wait_for 60 "the writer continues" acknowledged_after "$(first)"
}

# refuses_time TIME CAUSE
refuses_time() {
    local before
    before="$(sql 5000 'select pg_postmaster_start_time()') $(chapters)"
    ! "$stack/scripts/restore-cluster" --yes --time "$1" >"$work/restore.log" 2>&1 || die "a restore to '$1' succeeds"
    grep "$2" "$work/restore.log" | sed 's/^/    /' || { cat "$work/restore.log" && die "the cause is not named"; }
    [ "$before" = "$(sql 5000 'select pg_postmaster_start_time()') $(chapters)" ] || die "a refused restore has touched the database"
}

restores_to() {
    quietly "$stack/scripts/restore-cluster" --yes --time "${moment_of[$1]}"
    grep -E 'last restored|accepts clients|uploaded file' "$work/quiet.log" | sed 's/^/    /'
}

# drill_finds CHAPTERS [OPTION...]
drill_finds() {
    quietly "$stack/scripts/restore-drill" "${@:2}" --query "select string_agg(name, '' order by name) from chapters"
    grep -qx "$1" "$work/quiet.log" || die "the drill follows another timeline: $(cat "$work/quiet.log")"
}

# declined TEXT SCRIPT [ARGUMENT...]: the script must print the text and ask, and a no must leave the server running.
declined() {
    local before
    before=$(sql 5000 'select pg_postmaster_start_time()')
    ! "$stack/scripts/$2" "${@:3}" <<<no >"$work/declined.log" 2>&1 || die "${*:2} succeeds without a yes"
    grep -qF '[y/N]' "$work/declined.log" || { cat "$work/declined.log" && die "${*:2} does not ask"; }
    grep -- "$1" "$work/declined.log" | sed 's/^/    /' || { cat "$work/declined.log" && die "${*:2} does not name what is lost"; }
    [ "$before" = "$(sql 5000 'select pg_postmaster_start_time()')" ] || die "${*:2} has touched the database after a no"
}

# The way to get a single table back, with the commands that the drill prints.
drill_keeps_table() {
    local dump removal
    quietly "$stack/scripts/restore-drill" --keep
    read -ra dump < <(sed -n 's/.*to dump the rows of a table: \(.*\)TABLE$/\1chapters/p' "$work/quiet.log")
    read -ra removal < <(sed -n 's/.*remove it with //p' "$work/quiet.log")
    "${dump[@]}" >"$work/chapters.sql" || true
    quietly "${removal[@]}"
    grep -qx c "$work/chapters.sql" || die "no table can be dumped from the drill's container"
}

# interrupted_at TEXT CHAPTER: presses Ctrl-C when the restore prints this text.
interrupted_at() {
    local pid
    : >"$work/restore.log"
    set -m
    # A test that runs in the background inherits an ignored SIGINT.
    env --default-signal=INT "$stack/scripts/restore-cluster" --yes --time "${moment_of[$2]}" >"$work/restore.log" 2>&1 </dev/null &
    pid=$!
    set +m
    until grep -q "$1" "$work/restore.log"; do
        kill -0 "$pid" 2>/dev/null || { cat "$work/restore.log" && die "the restore ends before '$1'"; }
        sleep 0.02
    done
    kill -INT -- "-$pid"
    ! wait "$pid" || die "a restore succeeds although it was interrupted at '$1'"
    echo "    interrupted at: $1"
}

# hung_up_at TEXT SCRIPT [ARGUMENT...]: says yes, and closes the terminal when the script prints this text.
hung_up_at() {
    quietly /usr/bin/python3 "$stack/tests/terminal.py" "$1" "$stack/scripts/$2" "${@:3}"
    echo "    $2 has finished, although its terminal was closed at: $1"
}

restores() {
    local text standby fulls
    supabase_up
    sql 5000 'create table chapters(name text)'
    quietly "$stack/scripts/backup" full
    fulls=$(full_backups)
    start_writer
    write_chapter a
    for _ in {1..30}; do sql 5000 'select pg_switch_wal()' >/dev/null && sleep 0.1; done
    write_chapter b
    write_chapter c
    # As scripts/purge-files does an hour later.
    docker exec gardenos-storage-prod find /var/lib/storage/gardenos/gardenos/letters/diary -type f \
        ! -name "$(sql 5000 "select version from storage.objects where name = 'diary'")" -delete

    refuses_time '2027-01-03 04:2o' 'is not a time'
    refuses_time '2999-01-01 00:00' 'in the future'
    refuses_time '2020-01-01 00:00' 'no backup from before'
    restores_to a
    has_chapters a
    restores_to b
    has_chapters ab
    docker exec gardenos-postgres-1-prod sh -c 'ls data/before-restore-*/pgdata.before/global/pg_control' >/dev/null || die "the second restore has deleted the original"
    # None of these may finish the restore.
    refuses_time '2027-01-03 04:2o' 'is not a time'
    refuses_time '2999-01-01 00:00' 'in the future'
    refuses_time '2020-01-01 00:00' 'no backup from before'
    ! "$stack/scripts/restore-cluster" --time "${moment_of[c]}" <<<no 2>/dev/null || die "a restore succeeds without a yes"
    declined 'gives up all writes since the restore of 20' restore-cluster --back
    has_chapters ab
    hung_up_at 'Stopping the cluster' restore-cluster --back
    has_chapters a
    drill_finds abc --time "${moment_of[c]}"

    interrupted_at 'Restoring a copy' c
    has_chapters a
    for text in 'Running checkpoints' 'Stopping the cluster' 'Starting postgres' 'runs with the restored data'; do interrupted_at "$text" c; done
    # The last backup now belongs to a history that was given up.
    quietly docker exec gardenos-postgres-1-prod gardenctl restore --finish --force
    quietly "$stack/scripts/backup" check
    drill_finds abc
    drill_keeps_table
    standby=$(($(leader) % 3 + 1))
    quietly timeout 300 "$stack/scripts/replace-node" "$standby"
    hung_up_at 'Stopping the cluster' restore-cluster --time "${moment_of[c]}"
    has_chapters abc
    [ "$(full_backups)" = "$fulls" ] || die "a restore makes a full backup, which expires the oldest one"
    quietly "$stack/scripts/restore-cluster" --finish --yes
    finish writer
    lost_volumes
    end_chapters
}

# The rows that the restores have given up must not count as lost in later steps.
end_chapters() {
    quietly "$stack/scripts/restore-cluster" --finish --yes
    : >"$(ledger)"
    sql 5000 'drop table chapters; truncate ledger'
}

refuses_empty_database() { compose logs --no-color postgres-1 postgres-2 postgres-3 | grep 'no empty database is created' >/dev/null; }

# Only the backups are left.
lost_volumes() {
    local members=({etcd,postgres}-{1,2,3})
    quietly "$stack/scripts/backup" check
    quietly compose rm -sf "${members[@]}"
    docker volume rm gardenos-test_{etcd,postgres}-{1,2,3}-data >/dev/null
    find "$work/small" -mindepth 1 -delete
    quietly compose up -d --no-deps "${members[@]}"
    wait_for 120 "the nodes refuse to create an empty database" refuses_empty_database
    ! writable 2>/dev/null || die "clients reach an empty database"
    quietly "$stack/scripts/restore-cluster" --yes
    start_writer
    has_chapters abc
    finish writer
}
