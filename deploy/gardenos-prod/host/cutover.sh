# shellcheck shell=bash
# Locks the old database during the final copy, and closes it afterwards.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# hold: locks all tables of the old database against writes, prints a line, and waits for the end of its input. The
# locking sessions exit with this process, so no failure leaves the old database locked, or closed after an incomplete
# cutover.
hold() {
    local database databases pipe answer
    exec 6>"$var/hold.lock"
    flock 6
    trap open_unless_cut_over EXIT
    databases=$(old_databases)
    while IFS= read -r database <&5; do
        rm -f "$var/hold.answer"
        mkfifo "$var/hold.answer"
        exec {pipe}> >(old psql -XAtq -v ON_ERROR_STOP=1 -d "$database" -f - >"$var/hold.answer")
        queries lock >&"$pipe"
        read -r answer <"$var/hold.answer" || true
        [ "$answer" = held ] || die "cannot lock the tables of $database against writes"
    done 5<<<"$databases"
    rm "$var/hold.answer"
    echo held
    while read -r _; do :; done
}

# open_unless_cut_over: waits for a running cutover, with the locks held, and undoes it if it did not complete.
open_unless_cut_over() {
    exec 7>"$var/cutover.lock"
    flock 7
    done_before cutover once || { release_old && say "released the locks on the old database after $SECONDS s" >&2; }
}

undo_crashed_cutover() {
    if [ ! -e "$var/closed-databases" ] || running; then return; fi
    [ "$MODE" != dry-run ] || die "a cutover was interrupted, and the old database is closed: run the deployment again, or use --rollback"
    release_old
    say "opened the old database again, because its cutover was interrupted"
}

# locks_held: whether the sessions of hold have their locks, in every database.
locks_held() {
    [ "$(old_admin "select count(*) from pg_stat_activity where application_name = 'gardenos-hold'")" = "$(wc -l <"$var/final/databases")" ]
}

# on_closed [OPTIONS]: runs the SQL on standard input, with the closed databases in the variable `names`.
on_closed() { old psql -XAtq -v ON_ERROR_STOP=1 -d template1 -v "names=$(cat "$var/closed-databases")" "$@" -f -; }

no_sessions_left() { [ "$(queries terminate | on_closed | paste -sd ' ')" = '0 0' ]; }

# close_old: a client can override default_transaction_read_only, and PostgREST does. ALLOW_CONNECTIONS applies even to
# superusers, and is stored with the data, so it also survives a new container.
close_old() {
    cp "$var/final/databases" "$var/closed-databases"
    sync "$var/closed-databases" "$var"
    queries connections | on_closed -v allow=false
    # Sessions that wait for a lock would write after its release.
    until_true 30 "the old database refuses connections, and its sessions have ended" no_sessions_left
}

step_cutover() {
    # The lock is held until this process has recorded the step as done and exits.
    exec 7>"$var/cutover.lock"
    flock 7
    trap 'release_old || true' EXIT
    close_old
    # If the sequence was interrupted, the locks may have been released before the database was closed.
    locks_held || die "the locks on the old database were lost before it was closed; it is writable again, so repeat the command"
    # The jobs now fail in the old database.
    start_jobs "$(leader_container)" "$var/final"
    trap - EXIT
}

# read_only_by_default: whether the old server has the setting with which earlier releases ended the cutover.
read_only_by_default() {
    [ "$(old_admin "select count(*) > 0 from pg_file_settings where name = 'default_transaction_read_only' and setting = 'on' and sourcefile like '%postgresql.auto.conf'")" = t ]
}

# release_old: undoes the cutover in the old database.
release_old() {
    if [ -e "$var/closed-databases" ]; then
        queries connections | on_closed -v allow=true || return
        rm "$var/closed-databases"
    fi
    if read_only_by_default; then
        old_admin "alter system reset default_transaction_read_only" && old_admin "select pg_reload_conf()" >/dev/null
    fi
}
