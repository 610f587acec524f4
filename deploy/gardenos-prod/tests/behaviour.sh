# shellcheck shell=bash
# Tests that a move keeps what a dump does not protect: the rows of unlogged tables, and the server's settings. Uses the
# local servers of data.sh. Sourced by deploy/gardenos-prod/test.
# shellcheck disable=SC2154 # project, work and stack are set by the test

behaviour_checks() {
    local check
    chmod 711 "$work"
    for check in unlogged_rows_survive upgrade_keeps_unlogged results_stay_the_same; do
        # `|| die` would disable `set -e` inside the function.
        between_servers "$check" &
        wait $! || die "$check has failed"
    done
}

# between_servers FUNCTION: runs it with the host's functions, an empty old server and a bootstrapped new one. Needs a subshell.
between_servers() {
    local copy=new files=$stack
    # Not local, because the trap needs it after a failure.
    work=$work/$1
    install -d -m 711 "$work"
    trap 'end_servers' EXIT
    server old
    server new
    install -m 644 "$stack/runtime/postgres-1/role-passwords.psql" "$work/new/"
    cp -r "$stack/postgres" "$work/new/scripts"
    chmod -R a+rX "$work/new/scripts"
    as_postgres new env "GARDENOS_AGENT_DIR=$work/new" bash "$work/new/scripts/post-bootstrap" "host=$work/new user=postgres dbname=postgres"
    docker_here
    # shellcheck source=deploy/gardenos-prod/scripts/lib.sh
    source "$project/deploy/gardenos-prod/scripts/lib.sh"
    # shellcheck source=deploy/gardenos-prod/host/old.sh
    source "$project/deploy/gardenos-prod/host/old.sh"
    # shellcheck source=deploy/gardenos-prod/host/data.sh
    source "$project/deploy/gardenos-prod/host/data.sh"
    # shellcheck source=deploy/gardenos-prod/host/changes.sh
    source "$project/deploy/gardenos-prod/host/changes.sh"
    old() { as_postgres old env "PGOPTIONS=$old_options" "$@"; }
    LEAVE_OUT='' image=none var=$work/var stack=$files settings=$work/settings
    mkdir "$var"
    : >"$settings"
    "$1"
    end_servers
    trap - EXIT
}

in_old() { copy=old in_new "$@"; }

move() {
    dump_old "$var/final" >/dev/null
    restore_all new "$var/final" >/dev/null
    compare_all new "$var/final" locked >"$work/compare.log"
}

unlogged_rows_survive() {
    local name query="select (select count(*) from carts), (select count(*) from hens join eggs on hen = hens.id), (select count(*) from visits), nextval('tickets')"
    in_old postgres "set client_min_messages = error;
        create unlogged table carts(id int); insert into carts select generate_series(1, 500);
        create unlogged table hens(id serial primary key, egg int); create unlogged table eggs(id int primary key, hen int references hens);
        alter table hens add constraint \"from an egg\" foreign key (egg) references eggs on delete cascade not valid;
        comment on constraint \"from an egg\" on hens is 'it''s a cycle'; insert into hens default values; insert into eggs values (1, 1);
        create table visits(day int) partition by list (day); create unlogged table \"Today's\" partition of visits default; insert into visits values (1), (2);
        create unlogged sequence tickets; select setval('tickets', 41);
        create publication everything for all tables" >/dev/null
    move
    # Recovery empties unlogged relations, after a crash as on a standby that is promoted.
    as_postgres new pg_ctl -D "$work/new/data" -m immediate -w -s -l "$work/new/log" restart 9>&-
    [ "$(in_new postgres "$query")" = '500|1|2|42' ] || die "rows of unlogged tables are lost in a recovery: $(in_new postgres "$query")"
    in_new postgres 'update carts set id = 0; delete from visits' || die "a table without a key is now published, and cannot be changed"
    [ "$(in_new postgres 'insert into hens default values returning id')" = 2 ] || die "the sequence of an unlogged table starts again"
    [ "$(in_old postgres "select relpersistence from pg_class where relname = 'carts'")" = u ] || die "the old database was changed"
    database_changes >"$work/changes.log"
    for name in public.carts "public.\"Today's\"" public.tickets; do
        grep -F "$name" "$work/changes.log" | grep -q 'becomes logged' || die "the list of changes does not name $name"
        grep -qF "$name" "$work/compare.log" || die "the comparison does not name $name"
    done
    in_new postgres 'alter table eggs enable row level security'
    ! compare_all new "$var/final" locked >/dev/null 2>"$work/compare.log" || die "a damaged copy passes the comparison"
    grep -qx '    postgres: table public.eggs' "$work/compare.log" || die "any change to a table that was unlogged passes the comparison"
    echo "    the rows of unlogged tables survive a recovery after the move"
}

upgrade_keeps_unlogged() {
    in_old postgres 'create unlogged table cache as select 1 as n'
    keep_unlogged=yes move
    [ "$(in_new postgres "select relpersistence, n from pg_class, cache where relname = 'cache'")" = 'u|1' ] || die "a major upgrade changes an unlogged table"
    [ -z "$(in_new postgres 'select setconfig from pg_db_role_setting where (setdatabase, setrole) = (0, 0)')" ] || die "settings are added, although both servers have the same"
}

results_stay_the_same() {
    local query name wrong=''
    cat >>"$work/old/data/postgresql.conf" <<'END'
timezone = 'Asia/Tokyo'
TimeZone = 'America/New_York'
datestyle = 'sql, dmy'
default_text_search_config = 'pg_catalog.german'
app.greeting = 'it''s \\ grün'
cron.timezone = 'Europe/Berlin'
mailer.key = 'of-the-old-server'
default_transaction_isolation = serializable
array_nulls = off
END
    as_postgres old pg_ctl -D "$work/old/data" -w -s -l "$work/old/log" restart \
        -o "-c listen_addresses= -c unix_socket_directories=$work/old -c fsync=off -c intervalstyle=iso_8601" 9>&-
    in_old postgres 'create database shop'
    in_old postgres 'create database asia'
    in_old postgres "alter role all set bytea_output = escape; alter role all set app.settings.jwt_secret = 'of-the-old-server';
        alter database asia set timezone = 'Asia/Tokyo';
        alter role postgres in database template1 set default_text_search_config = 'pg_catalog.french'"
    in_old shop "create table orders as select timestamptz '2026-03-02 01:00+00' as at, date '2026-03-02' as day, interval '-1 day 2 hours' as delay;
        create materialized view days as select at::date from orders"
    move
    for query in "select timestamptz '2026-01-01 03:00+00'::date" "select extract(month from date '02/03/2026')" "select to_tsvector('Häuser')" \
        "select interval '1 day'" "select 'a'::bytea" "select current_setting('app.greeting', true)" 'table orders' 'table days'; do
        [ "$(in_new shop "$query")" = "$(in_old shop "$query")" ] || wrong+=$'\n'"$query: $(in_old shop "$query") became $(in_new shop "$query")"
    done
    [ -z "$wrong" ] || die "the move changes results:$wrong"
    [ "$(in_new asia 'show timezone')" = Asia/Tokyo ] || die "the server's time zone replaces that of a database"
    [ -z "$(in_new shop "select current_setting('app.settings.jwt_secret', true)")" ] || die "the old JWT secret is moved"
    grep -qx ' *TimeZone' "$work/compare.log" || die "the comparison does not name the time zone"
    database_changes >"$work/changes.log"
    for name in cron.timezone mailer.key 'default_transaction_isolation = serializable' 'array_nulls = off'; do
        grep -q "not moved: .*$name" "$work/changes.log" || die "the list of changes does not name $name"
    done
    ! grep -E 'of-the-old-server|TimeZone' "$work/changes.log" || die "the list of changes has a secret, or a setting that is moved"
    in_new postgres 'alter role all reset timezone'
    ! compare_all new "$var/final" locked >/dev/null 2>"$work/compare.log" || die "another time zone passes the comparison"
    grep -qx '    server: setting TimeZone' "$work/compare.log" || die "the comparison does not name another time zone"
    unchanged || die "the old server is reported as changed"
    ln -s final "$var/backup"
    same_definitions || die "the step backup would be repeated"
    in_old postgres "alter system set timezone = 'Europe/Paris'"
    as_postgres old pg_ctl -D "$work/old/data" -w -s -l "$work/old/log" restart 9>&-
    ! unchanged 2>/dev/null || die "a copy with the earlier time zone would be used"
    echo "    the time zone and other settings of the old server give the same results after the move"
}
