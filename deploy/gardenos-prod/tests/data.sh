# shellcheck shell=bash
# Tests the dump and restore of ../host/data.sh without containers, between two local PostgreSQL servers. Sourced by
# deploy/gardenos-prod/test.
# shellcheck disable=SC2154 # project, work and stack are set by the test

# server NAME [SUPERUSER]: creates and starts a server in $work/NAME, on a Unix socket only.
server() {
    install -d -o postgres -g postgres "$work/$1"
    as_postgres "$1" initdb -D "$work/$1/data" -U "${2:-postgres}" --auth trust -E UTF8 --no-sync >/dev/null
    if grep -q output_plugin_libraries "$work/$1/data/postgresql.conf"; then
        sed -n "s/^ *\(output_plugin_libraries\): \(.*\)/\1 = '\2'/p" "$stack/patroni/patroni-common.yml" >>"$work/$1/data/postgresql.conf"
    fi
    as_postgres "$1" pg_ctl -D "$work/$1/data" -w -s -l "$work/$1/log" start \
        -o "-c listen_addresses= -c unix_socket_directories=$work/$1 -c wal_level=logical -c shared_preload_libraries=pg_stat_statements -c fsync=off" 9>&-
}

end_servers() {
    local name
    for name in old new later; do
        [ ! -e "$work/$name/data/postmaster.pid" ] || as_postgres "$name" pg_ctl -D "$work/$name/data" -m immediate stop >/dev/null
    done
}

programs_of() { if [ "$1" = later ]; then echo "$later_programs"; else echo /usr/lib/postgresql/15/bin; fi; }
as_postgres() {
    (cd / && exec setpriv --reuid postgres --regid postgres --clear-groups env "PATH=$(programs_of "$1"):$PATH" LC_ALL=C.UTF-8 \
        "PGHOST=$work/$1" PGUSER=postgres "${@:2}")
}
in_new() { as_postgres "${copy:-new}" psql -XAtq -v ON_ERROR_STOP=1 -d "$1" -c "$2"; }

# docker_here: installs a fake `docker` that runs `exec … NAME COMMAND` and `run … pg_restore …` against the new local
# server.
docker_here() {
    mkdir -p "$work/bin"
    cat >"$work/bin/docker" <<'SCRIPT'
#!/bin/bash
variables=()
if [ "$1" = run ]; then
    while [ "$1" != --list ]; do shift; done
    set -- exec none pg_restore "$@"
fi
shift
while [[ $1 == -* ]]; do
    if [ "$1" = -e ]; then variables+=("$2") && shift; fi
    shift
done
cd /
exec setpriv --reuid postgres --regid postgres --clear-groups env "PATH=$PROGRAMS:/usr/bin:/bin" "${variables[@]}" "${@:2}"
SCRIPT
    chmod 755 "$work/bin/docker"
    PROGRAMS=$(programs_of "$copy")
    export PATH=$work/bin:$PATH PGHOST=$work/$copy PGUSER=postgres PROGRAMS
}

data_checks() {
    local copy
    chmod 711 "$work"
    later_programs=$(postgres_binaries 17)
    server old supabase_admin
    # A locally installed extension plays the part of the unpackaged one.
    sed 's/extension pgjwt/extension citext/; /^grant.*extensions\.sign/d; s/extensions\.sign(.*)/extensions.citext(true)/' \
        "$project/deploy/gardenos-prod/tests/host/old.sql" | as_postgres old psql -U supabase_admin -d postgres -XAtq -v ON_ERROR_STOP=1 -f - >/dev/null
    with_setting POSTGRES_DB crm configure
    for copy in later new; do
        server "$copy"
        install -m 644 "$stack/runtime/postgres-1/role-passwords.psql" "$work/$copy/"
        cp -r "$stack/postgres" "$work/$copy/scripts"
        chmod -R a+rX "$work/$copy/scripts"
        as_postgres "$copy" env "GARDENOS_AGENT_DIR=$work/$copy" bash "$work/$copy/scripts/post-bootstrap" "host=$work/$copy user=postgres dbname=postgres"
        # `restored || die` would disable `set -e` inside the function.
        restored &
        wait $! || die "the old database was not migrated correctly"
    done
    configure
}

# A subshell, because the host's function names clash with the test's.
restored() {
    local right files=$stack
    docker_here
    WITHOUT_OLD=no LEAVE_OUT=citext,_supabase image=none
    # shellcheck source=deploy/gardenos-prod/scripts/lib.sh
    source "$project/deploy/gardenos-prod/scripts/lib.sh"
    # shellcheck source=deploy/gardenos-prod/host/old.sh
    source "$project/deploy/gardenos-prod/host/old.sh"
    # shellcheck source=deploy/gardenos-prod/host/data.sh
    source "$project/deploy/gardenos-prod/host/data.sh"
    # shellcheck source=deploy/gardenos-prod/host/settings.sh
    source "$project/deploy/gardenos-prod/host/settings.sh"
    # shellcheck source=deploy/gardenos-prod/host/changes.sh
    source "$project/deploy/gardenos-prod/host/changes.sh"
    # shellcheck source=deploy/gardenos-prod/host/cutover.sh
    source "$project/deploy/gardenos-prod/host/cutover.sh"
    old() { as_postgres old env PGUSER=supabase_admin "PGOPTIONS=$old_options" "$@"; }
    var=$work/var stack=$files settings=$work/settings.data
    echo POSTGRES_DB=crm >"$settings"
    mkdir -p "$var"
    [ "$(application_database)" = crm ] || die "Supabase's services do not use the database that has Auth's users"
    [ "$(LEAVE_OUT='' missing_extensions 'uuid-ossp plpgsql pgcrypto pg_stat_statements')" = citext ] || die "an extension that the new servers lack is not noticed"
    # From version 17 on, PostgreSQL cannot refresh a view whose function relies on the search path.
    [ "$copy" = later ] || old_sql crm "set search_path = public; create table deals as select 3 as amount;
        create function total() returns bigint language plpgsql as 'begin return sum(amount) from deals; end'; create materialized view totals as select total()"
    dump_old "$var/final" >"$work/dump.log"
    ! grep -x _supabase "$var/final/databases" || die "the database of analytics cannot be left out"
    old_sql crm "create schema cron; create table cron.job as select 7 as jobid, 'select masks.http_post()' as command"
    for right in 'the pg_cron job 7 fails' 'sales.announce() fails, because it uses masks.http_post of citext, and so do writes to sales.leads' 'the webhook tell' 'the view public.signed is'; do
        reports "$right" database_changes
    done
    old_sql crm 'drop table cron.job; drop schema cron'
    need_empty new
    restore_all new "$var/final" >/dev/null
    compare_all new "$var/final" locked >"$work/compare.log"
    for right in 'crm: view public."signed again"' 'crm: trigger tell on sales.writes' safeupdate; do
        grep -qF "$right" "$work/compare.log" || die "an intended difference is not reported: $right"
    done
    grep -q 'role postgres: LOGIN CREATEROLE CREATEDB -> LOGIN SUPERUSER' "$var/final/differences" || die "a routine difference is not recorded"
    [ "$copy" = new ] || grep -q 'pg_stat_statements_reset.*privileges of crm_owner' "$work/compare.log" || die "a skipped grant is not reported"
    start_jobs new "$var/final"
    unchanged || die "the old database is reported as changed"
    ! (need_empty new) 2>/dev/null || die "a restore would overwrite a cluster that has tables"
    in_new crm 'create table later()'
    for right in "not has_table_privilege('anon', 'later', 'select')" "not has_schema_privilege('anon', 'public', 'usage')" \
        "has_table_privilege('authenticated', 'later', 'select')" "not has_table_privilege('authenticated', 'later', 'insert')" \
        "has_schema_privilege('authenticated', 'public', 'usage')" "has_table_privilege('service_role', 'later', 'insert')" \
        "not has_table_privilege('anon', 'salaries', 'select')" "has_schema_privilege('anon', 'auth', 'usage')" \
        "current_setting('work_mem') = '8MB'" "pg_get_userbyid(datdba) = 'crm_owner' from pg_database where datname = 'crm'" \
        "has_table_privilege('authenticated', 'sales.customers', 'select')" \
        "rolconfig = '{statement_timeout=42s}' from pg_roles where rolname = 'authenticated'" \
        "rolconfig::text ~ 'db_pre_request' and rolconfig::text !~ 'jwt_secret|safeupdate' from pg_roles where rolname = 'authenticator'" \
        "puballtables from pg_publication" "prosrc ~ 'acting_user' from pg_proc where proname = 'uid'" \
        "rolcanlogin from pg_roles where rolname = 'supabase_read_only_user'" "to_regproc('pgbouncer.user_lookup') is not null" \
        "not has_function_privilege('anon', 'extensions.gen_random_bytes(int)', 'execute')" "not has_database_privilege('anon', 'crm', 'temporary')" \
        "tgenabled = 'D' from pg_trigger where tgname = 'tell'" \
        "not exists (select from pg_extension where extname = 'citext')"; do
        [ "$(in_new crm "select $right")" = t ] || die "false in the new database: $right"
    done
    [ "$copy" = later ] || [ "$(in_new crm 'table totals')" = 3 ] || die "a materialized view is not refreshed"
    operators_are_not_replaced
    # The clients that use this database next write to a new table.
    in_new crm 'grant usage on schema public to anon; alter default privileges in schema public grant all on tables to anon, authenticated;
        alter default privileges in schema public grant all on sequences to anon, authenticated'
    echo "    moved to PostgreSQL $(in_new crm 'show server_version' | cut -d . -f 1), $(tail -n 1 "$work/compare.log" | cut -c 5-)"
    [ "$copy" = new ] || damage_is_found
    [ "$copy" != new ] || cutover_ends_all_writes
}

writes_as_postgrest() { old_sql crm "begin read write; insert into sales.writes(who) values ('late'); commit" 2>/dev/null; }
a_write_waits() { [ -n "$(old_admin 'select pid from pg_locks where not granted')" ]; }

# shellcheck disable=SC2317 # the cutover calls these functions
cutover_ends_all_writes() {
    local holder input writer
    done_before() { true; }
    leader_container() { echo new; }
    old_sql crm 'create schema cron; create table cron.job_run_details()'
    coproc hold
    holder=$! input=${COPROC[1]}
    read -r _ <&"${COPROC[0]}"
    old_sql crm "set lock_timeout = '5s'; insert into cron.job_run_details default values" || die "pg_cron's launcher would wait for a lock, and never end"
    writes_as_postgrest &
    writer=$!
    wait_until 60 a_write_waits
    (step_cutover >/dev/null)
    exec {input}>&-
    wait "$holder"
    ! wait "$writer" || die "a write that waited for the lock commits after the cutover"
    ! writes_as_postgrest || die "BEGIN READ WRITE commits after the cutover"
    release_old
    writes_as_postgrest || die "the rollback does not open the old database"
    old_sql crm 'drop table cron.job_run_details; drop schema cron'
    echo "    between the cutover and a rollback, not even a superuser can write"
}

# Damages the copy as a faulty restore might. The comparison must name each object.
damage_is_found() {
    local name
    local -A damage=(
        ['crm: publication supabase_realtime: table sales.customers']='drop publication supabase_realtime; create publication supabase_realtime'
        ['crm: function auth.uid()']="create or replace function auth.uid() returns uuid language sql stable as 'select null::uuid'"
        ['role supabase_read_only_user']='alter role supabase_read_only_user nologin'
        ['role crm_owner: password']="alter role crm_owner password 'another'"
        ['role authenticated: membership in "crm readers"']='revoke "crm readers" from authenticated'
        ['crm: policy readers on sales.customers']='alter policy readers on sales.customers using (id % 2 = 1)'
        ['crm: table sales.customers']='alter table sales.customers disable row level security'
        ['crm: table public.salaries: privileges of anon']='grant select on salaries to anon'
        ['crm: sequence sales.writes_n_seq: position']="select setval('sales.writes_n_seq', 1)"
        ['crm: table sales.customers: rows']="update sales.customers set name = 'other' where id = 1"
        ['crm: table column sales.invoices.label: values']="create or replace function sales.label(n int) returns text language sql immutable as 'select n::text'; update sales.invoices set n = n"
        ['crm: large objects: content']="select lo_put(oid, 0, 'x') from pg_largeobject_metadata"
        ['crm: trigger touch on sales.customers']='alter table sales.customers disable trigger touch'
    )
    for name in "${!damage[@]}"; do in_new crm "${damage[$name]}" >/dev/null; done
    # This table has a column with the name that the checksum's query gives to the table.
    in_new postgres 'update in_postgres set n = 0 where n = 1'
    all_new_facts new "$var/final" >"$var/final/facts.restored"
    ! compare_all new "$var/final" locked >/dev/null 2>"$work/compare.log" || die "a damaged copy passes the comparison"
    for name in "${!damage[@]}" 'postgres: table public.in_postgres: rows'; do
        grep -qxF "    $name" "$work/compare.log" || die "the comparison does not name $name"
    done
    [ "$(grep -c '"No. 1" becomes "1"' "$work/compare.log")" = 1 ] || die "the comparison does not tell a generated column from other data"
    sed -n 's/^    \([^ ]\)/\1/p' "$work/compare.log" >"$stack/accepted-differences"
    compare_all new "$var/final" locked >/dev/null
    rm "$stack/accepted-differences"
    echo "    the comparison names each of $((${#damage[@]} + 1)) kinds of damage"
}

# The scripts run as the superuser, so they must not find the operators of other roles.
operators_are_not_replaced() {
    local create="create function public.differs(oid, int) returns bool language sql as 'select false';
        create operator public.= (function = public.differs, leftarg = oid, rightarg = int)"
    local query='select 1::oid = 1' drop='set client_min_messages = warning; drop function public.differs cascade' found
    old_sql crm "$create"
    in_new crm "$create"
    found=$(old_sql crm "$query")$(target_sql new crm "$query")$(target_script new crm <<<"$query")
    [ "$found" = ttt ] || die "the superuser has run an operator of the schema public: $found"
    old_sql crm "$drop"
    in_new crm "$drop"
}
