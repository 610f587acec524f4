# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test: the update of a stack of version 0.5.0, whose timers made the backups. Sourced.
# shellcheck disable=SC2154 # project, work and stack are set by the test

# with_timers COMMAND...: with tests/systemctl.
with_timers() {
    mkdir -p "$work/systemctl" "$work/units"
    cp "$project/deploy/gardenos-prod/tests/systemctl" "$work/systemctl"
    UNITS=$work/units PATH=$work/systemctl:$PATH "$@"
}

# timer_becomes SCHEDULE LINE...: on a server in Berlin.
timer_becomes() {
    local found
    mkdir -p "$work/units"
    printf '%s\n' "${@:2}" | tee "$work/units/gardenos-backup@full.timer"{,.enabled} >/dev/null
    : >"$work/schedule.env"
    TZ=Europe/Berlin GARDENOS_ENV=$work/schedule.env with_timers "$stack/scripts/hand-over-backups" --schedule >/dev/null
    found=$(cat "$work/schedule.env")
    [ "$found" = "BACKUP_SCHEDULE_FULL=$1" ] || die "the timer '${*:2}' becomes '$found', not '$1'"
    with_setting BACKUP_SCHEDULE_FULL "$1" configure || die "the schedule '$1' is refused"
}

schedule_checks() {
    install_missing systemd=/usr/bin/systemd-analyze tzdata=/usr/share/zoneinfo/Europe/Berlin
    timer_becomes 'sun 00:30' 'OnCalendar=Sun *-*-* 01:30:00'
    timer_becomes 'mon,tue,wed,thu,fri,sun 23:30' 'OnCalendar=Mon..Sat *-*-* 00:30:00'
    timer_becomes 'daily 04:05' 'OnCalendar=*-*-* 04:05:00 UTC'
    timer_becomes 'monthly 1 23:30' 'OnCalendar=*-*-02 00:30:00'
    timer_becomes off 'OnCalendar=*-*-* 00/6:00:00'
    timer_becomes off 'OnCalendar=Sun *-*-01..07 01:30:00'
    timer_becomes off 'OnCalendar=Sun *-*-* 01:30:00' 'OnCalendar=Wed *-*-* 13:00:00'
    timer_becomes off 'OnUnitActiveSec=12h'
    rm -r "$work/units"
    configure
    echo "    the timers' times become schedules in UTC"
}

# Replaces the stack by one of version 0.5.0, with changed timers and a changed retention.
released_stack() {
    local dir=$work/of-0.5.0 released_commit=46bd2a10 timer
    [ -z "$stack" ] || quietly compose down -v --remove-orphans
    prepare_stack
    find "$work/small" -mindepth 1 -delete
    mkdir -p "$dir" "$work/units"
    git -C "$project" archive "$released_commit:deploy/gardenos-prod" | tar -C "$dir" -x
    cp "$(released_agent)/garden-agent" "$dir"
    printf 'FROM gardenos/postgres:15\nCOPY garden-agent /usr/local/bin/\nCOPY garden-agent /usr/local/bin/gardenctl\nCOPY postgres /usr/local/share/gardenos\n' |
        docker build -q -t gardenos/postgres:released -f - "$dir" >/dev/null
    rm -r "$stack"/{scripts,patroni} "$stack"/runtime/postgres-[123]/35-backup.yml
    cp -a "$dir"/{scripts,patroni} "$stack"
    sed -i '/^BACKUP_SCHEDULE_/d' "$stack/.env.production"
    grep ^BACKUP_RETENTION_DIFF= "$dir/.env.production.example" >>"$stack/.env.production"
    settings_are POSTGRES_IMAGE=gardenos/postgres:released BACKUP_RETENTION_FULL=2
    cp "$dir"/systemd/* "$work/units"
    for timer in "$work"/units/*.timer; do touch "$timer.enabled"; done
    sed -i 's/^OnCalendar=.*/OnCalendar=Wed *-*-* 04:10:00 UTC/' "$work/units/gardenos-backup@full.timer"
    sed -i 's/^OnCalendar=.*/OnCalendar=*-01,07-02 03:30:00/' "$work/units/gardenos-restore-drill.timer"
    start_stack
}

enabled_timers() { (cd "$work/units" && echo gardenos-{backup,files,restore}*.enabled | tr ' ' '\n' | sed -n 's/^gardenos-\([^*]*\)\.timer\.enabled$/\1/p' | paste -sd ' '); }

# lead_on N: a busy cluster may refuse a switchover.
lead_on() { wait_for 180 "node $1 leads" has_switched_to "$1"; }
has_switched_to() {
    [ "$(leader)" = "$1" ] || docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --candidate "postgres-$1" --force >/dev/null
    leads_with_all "$1"
}

# saves_chapter NAME: the timers' command works, and so does the archive.
saves_chapter() {
    sql 5000 "insert into chapters values ('$1')"
    moment_of[$1]=$(sql 5000 'select clock_timestamp()')
    sql 5000 'insert into counters select max(id) + 1 from counters'
    quietly "$stack/scripts/backup" diff
    quietly "$stack/scripts/backup" check
}

has_full_backups() { [ "$(full_backups | wc -l)" = "$1" ]; }

released_update() {
    local fulls old_timers='backup@diff backup@full restore-drill'
    released_stack
    sql 5000 'create table chapters(name text)'
    quietly "$stack/scripts/backup" full
    saves_chapter a
    fulls=$(full_backups)
    start_writer

    # The new scripts, with old nodes that read their files again.
    cp -a "$project"/deploy/gardenos-prod/{scripts,patroni} "$stack"
    quietly with_timers "$stack/scripts/prepare"
    [ "$(secret BACKUP_SCHEDULE_FULL), $(secret BACKUP_SCHEDULE_TRIAL)" = 'wed 04:10, off' ] || die "the timers' times are not carried over"
    docker restart gardenos-postgres-2-prod >/dev/null
    wait_for 120 "the cluster is healthy" whole
    lead_on 2
    saves_chapter b
    ! with_timers "$stack/scripts/hand-over-backups" 2>/dev/null || die "the backups are handed over to old agents"

    # A new leader, and then an old one again.
    settings_are POSTGRES_IMAGE=gardenos/postgres:15
    quietly compose up -d --no-deps postgres-3
    wait_for 120 "the cluster is healthy" whole
    lead_on 3
    saves_chapter c
    lead_on 2
    saves_chapter d

    docker exec gardenos-postgres-1-prod chmod 500 /var/lib/pgbackrest/backup/gardenos
    ! with_timers "$stack/scripts/upgrade-nodes" >"$work/update.log" 2>&1 || die "the update succeeds without a backup"
    grep 'first backup has failed' "$work/update.log" || { cat "$work/update.log" && die "the update fails for another reason"; }
    [ "$(enabled_timers)" = "$old_timers" ] || die "the timers are '$(enabled_timers)' before the agents' first backup"
    docker exec gardenos-postgres-1-prod chmod 750 /var/lib/pgbackrest/backup/gardenos
    quietly with_timers "$stack/scripts/upgrade-nodes"
    [ "$(enabled_timers)" = 'files restore-drill' ] || die "the timers are '$(enabled_timers)' after the update"
    [[ $(sql 5000 'show archive_command') == *garden-agent* ]] || die "the agents do not archive"
    [ "$(full_backups)" = "$fulls" ] || die "the update makes a full backup, which expires the oldest one"
    finish writer
    none_lost

    saves_chapter e
    drill_finds a --time "${moment_of[a]}"
    drill_finds abcd --time "${moment_of[d]}"
    drill_finds abcde
    agents_do verify
    for _ in 1 2; do quietly "$stack/scripts/backup" full; done
    # The oldest one expires only when a later one is proved.
    agents_do verify
    wait_for 120 "BACKUP_RETENTION_FULL is carried over" has_full_backups 2
    sql 5000 'drop table chapters'
    settings_are BACKUP_RETENTION_FULL=4 BACKUP_SCHEDULE_{FULL,DIFF,TRIAL}=
}
