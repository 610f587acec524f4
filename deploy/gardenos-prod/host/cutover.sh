# shellcheck shell=bash
# Locks the old database during the final copy, and makes it read-only afterwards. Sourced by `step`.
# shellcheck disable=SC2154 # from lib.sh

# hold: locks all tables of the old database against writes while heartbeat lines arrive. The locking sessions exit with
# this process, so no failure leaves the old database locked, or read-only after an incomplete cutover.
hold() {
    local database n=0 pipes=() dir
    dir=$(mktemp -d)
    # shellcheck disable=SC2064 # expand the name now
    trap "rm -rf $dir; open_unless_cut_over" EXIT
    while IFS= read -r database <&5; do
        n=$((n + 1))
        local pipe
        exec {pipe}> >(old psql -XAtq -v ON_ERROR_STOP=1 -d "$database" -f - >"$dir/$n" 2>&1)
        pipes+=("$pipe")
        cat >&"$pipe" <<'SQL'
begin;
set local lock_timeout = '20s';
do $$
declare name text;
begin
    for name in select c.oid::regclass from pg_class c join pg_namespace n on n.oid = relnamespace
        where relkind in ('r', 'p') and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema' order by c.oid
    loop
        execute format('lock table only %s in share mode', name);
    end loop;
end
$$;
select 'held';
SQL
        for _ in $(seq 300); do
            ! grep -q . "$dir/$n" || break
            sleep 0.1
        done
        grep -qx held "$dir/$n" || die "cannot lock the tables of $database against writes: $(head -n 1 "$dir/$n")"
    done 5< <(old_databases)
    echo held
    while IFS= read -r -t 60 _; do :; done
}

# open_unless_cut_over: waits for a running cutover, with the locks held, and undoes it if it did not complete.
open_unless_cut_over() {
    exec 7>"$var/cutover.lock"
    flock -w 60 7 || return
    done_before cutover once || release_old
}

# locks_held: whether the sessions of hold have their locks, in every database.
locks_held() {
    [ "$(old_sql "${OLD_DATABASE:-postgres}" "select count(*) from pg_stat_activity
        where state = 'idle in transaction' and query like '%''held''%'")" = "$(old_databases | wc -l)" ]
}

# Makes the old database read-only, so that an application with the old address cannot write to it.
step_cutover() {
    # The lock is held until this process has recorded the step as done and exits.
    exec 7>"$var/cutover.lock"
    flock -w 60 7 || die "an earlier run is still making the old database writable"
    trap 'release_old || true' EXIT
    old_sql "${OLD_DATABASE:-postgres}" "alter system set default_transaction_read_only = on"
    old_sql "${OLD_DATABASE:-postgres}" "select pg_reload_conf()" >/dev/null
    until_true 10 "the old database is read-only" old_is_closed
    # Sessions that wait for a lock would write after its release. The sessions that hold the locks are idle.
    old_sql "${OLD_DATABASE:-postgres}" "select count(pg_terminate_backend(pid)) from pg_stat_activity
        where backend_type = 'client backend' and pid <> pg_backend_pid() and not (state = 'idle in transaction' and query like '%''held''%')" >/dev/null
    # If the deployment script has exited, the locks may have been released before the database became read-only.
    locks_held || die "the locks on the old database were lost before it became read-only; it is writable again, so repeat the command"
    # The jobs now fail in the old database.
    start_jobs "$(leader_container)" "$var/final"
    trap - EXIT
}

old_is_closed() { ! old_accepts_writes; }

# release_old: undoes the cutover in the old database.
release_old() {
    [ "$(old_sql "${OLD_DATABASE:-postgres}" "select count(*) from pg_file_settings where name = 'default_transaction_read_only' and sourcefile like '%postgresql.auto.conf'")" = 0 ] ||
        old_sql "${OLD_DATABASE:-postgres}" "alter system reset default_transaction_read_only" || return
    old_sql "${OLD_DATABASE:-postgres}" "select pg_reload_conf()" >/dev/null
}
