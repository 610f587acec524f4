# shellcheck shell=bash
# Tests the dump and restore of ../host/data.sh without containers, between two local PostgreSQL servers. Sourced by
# deploy/gardenos-prod/test.
# shellcheck disable=SC2154 # project, work and stack are set by the test

# server NAME: creates and starts a server in $work/NAME, on a Unix socket only.
server() {
    install -d -o postgres -g postgres "$work/$1"
    as_postgres "$1" initdb -D "$work/$1/data" -U postgres --auth trust -E UTF8 >/dev/null
    as_postgres "$1" pg_ctl -D "$work/$1/data" -w -s -l "$work/$1/log" start \
        -o "-c listen_addresses= -c unix_socket_directories=$work/$1 -c wal_level=logical -c shared_preload_libraries=pg_stat_statements -c fsync=off" 9>&-
}

end_servers() {
    local name
    for name in old new; do
        [ ! -e "$work/$name/data/postmaster.pid" ] || as_postgres "$name" pg_ctl -D "$work/$name/data" -m immediate stop >/dev/null
    done
}

as_postgres() {
    (cd / && exec setpriv --reuid postgres --regid postgres --clear-groups env "PATH=/usr/lib/postgresql/15/bin:$PATH" LC_ALL=C.UTF-8 \
        "PGHOST=$work/$1" PGUSER=postgres "${@:2}")
}
in_new() { as_postgres new psql -XAtq -v ON_ERROR_STOP=1 -d "$1" -c "$2"; }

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
exec setpriv --reuid postgres --regid postgres --clear-groups env PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin "${variables[@]}" "${@:2}"
SCRIPT
    chmod 755 "$work/bin/docker"
    export PATH=$work/bin:$PATH PGHOST=$work/new PGUSER=postgres
}

data_checks() {
    chmod 711 "$work"
    server old
    server new
    # A locally installed extension plays the part of the unpackaged one.
    sed 's/extension pgjwt/extension citext/; /^grant.*extensions\.sign/d; s/extensions\.sign(.*)/extensions.citext(true)/' \
        "$project/deploy/gardenos-prod/tests/host/old.sql" | as_postgres old psql -XAtq -v ON_ERROR_STOP=1 -f - >/dev/null
    with_setting POSTGRES_DB crm configure
    sed "s/^.set database .*/\\\\set database 'crm'/" "$stack/runtime/postgres-1/role-passwords.psql" | install -m 644 /dev/stdin "$work/new/role-passwords.psql"
    cp -r "$stack/postgres" "$work/new/scripts"
    chmod -R a+rX "$work/new/scripts"
    as_postgres new env "GARDENOS_AGENT_DIR=$work/new" bash "$work/new/scripts/post-bootstrap" "host=$work/new user=postgres dbname=postgres"
    # `restored || die` would disable `set -e` inside the function.
    restored &
    wait $! || die "the old database was not migrated correctly"
    configure
}

# A subshell, because the host's function names clash with the test's.
restored() {
    local right
    docker_here
    WITHOUT_OLD=no LEAVE_OUT=citext OLD_DATABASE=postgres image=none
    # shellcheck source=deploy/gardenos-prod/host/lib.sh
    source "$project/deploy/gardenos-prod/host/lib.sh"
    # shellcheck source=deploy/gardenos-prod/host/data.sh
    source "$project/deploy/gardenos-prod/host/data.sh"
    # shellcheck source=deploy/gardenos-prod/host/stack.sh
    source "$project/deploy/gardenos-prod/host/stack.sh"
    old() { as_postgres old env "PGOPTIONS=$old_options" "$@"; }
    var=$work/var
    mkdir -p "$var"
    [ "$(application_database)" = crm ] || die "Supabase's services do not use the database that has Auth's users"
    [ "$(LEAVE_OUT='' missing_extensions 'uuid-ossp plpgsql pgcrypto')" = citext ] || die "an extension that the new servers lack is not noticed"
    dump_old "$var/final" >"$work/dump.log"
    restore_all new "$var/final" >/dev/null
    grep -q 'the view public signed again is left out' "$work/dump.log" || die "an omitted view is not reported"
    start_jobs new "$var/final"
    diff <(contents_old) <(contents_new new) || die "not the same rows"
    in_new crm 'create table later()'
    for right in "not has_table_privilege('anon', 'later', 'select')" "not has_schema_privilege('anon', 'public', 'usage')" \
        "has_table_privilege('authenticated', 'later', 'select')" "not has_table_privilege('authenticated', 'later', 'insert')" \
        "has_schema_privilege('authenticated', 'public', 'usage')" "has_table_privilege('service_role', 'later', 'insert')" \
        "not has_table_privilege('anon', 'salaries', 'select')" "has_schema_privilege('anon', 'auth', 'usage')" \
        "current_setting('work_mem') = '8MB'" "pg_get_userbyid(datdba) = 'crm_owner' from pg_database where datname = 'crm'" \
        "has_table_privilege('authenticated', 'sales.customers', 'select')" \
        "rolconfig = '{statement_timeout=42s}' from pg_roles where rolname = 'authenticated'" \
        "rolconfig::text ~ 'db_pre_request' and rolconfig::text !~ 'jwt_secret|safeupdate' from pg_roles where rolname = 'authenticator'" \
        "tgenabled = 'D' from pg_trigger where tgname = 'tell'" \
        "not exists (select from pg_extension where extname = 'citext')" "not exists (select from pg_roles where rolname = 'gardenos_restorer')"; do
        [ "$(in_new crm "select $right")" = t ] || die "false in the new database: $right"
    done
    # The clients that use this database next write to a new table.
    in_new crm 'grant usage on schema public to anon; alter default privileges in schema public grant all on tables to anon, authenticated;
        alter default privileges in schema public grant all on sequences to anon, authenticated'
    echo "    the old database is migrated with its rows, owner, settings and privileges"
}
