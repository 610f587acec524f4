# shellcheck shell=bash
# Tests that a move keeps what a dump does not protect, and says what it cannot keep. Uses the local servers of data.sh.
# Sourced by deploy/gardenos-prod/test.
# shellcheck disable=SC2154 # project, work and stack are set by the test

behaviour_checks() {
    local check
    choices_need_yes_or_no
    changed_definitions_are_read_to_the_end
    chmod 711 "$work"
    install_missing postgresql-15-partman=/usr/share/postgresql/15/extension/pg_partman.control
    for check in unlogged_rows_survive upgrade_keeps_unlogged results_stay_the_same dependents_are_omitted protections_are_not_omitted \
        one_column_is_accepted failing_sign_ups_stop_the_move privileges_stay_the_same extension_tables_stay_protected \
        routine_is_not_shown later_losses_are_found; do
        # `|| die` would disable `set -e` inside the function.
        between_servers "$check" &
        wait $! || die "$check has failed"
    done
}

# answered INPUT: prints the option that the operator's machine sends after a question with two lasting answers.
answered() {
    # shellcheck disable=SC2016 # for that shell
    printf '%b' "$1" | work=$work sh -euc '. "$0/lib/laptop.sh"; received=.
        eval "$(sed -n "/^\(yes_or_no\|answer_questions\)() {/,/^}/p" "$0/deploy-gardenos-prod-to-hetzner.sh")"
        on_host() { case $1 in touch*) echo "SIGN_UPS closed open Close sign-ups?" ;; *) cat ;; esac; }
        answer_questions' "$project/deploy" 2>/dev/null || echo stopped
}

# A client that is cut off prints "Broken pipe" into the next step's output.
changed_definitions_are_read_to_the_end() {
    mkdir -p "$work/changed/backup"
    echo earlier >"$work/changed/backup/facts"
    # shellcheck disable=SC2016 # for that shell
    var=$work/changed bash -c 'source "$0"; all_old_facts() { seq 500000 && touch "$var/read"; }; ! same_definitions && [ -e "$var/read" ]' \
        "$project/deploy/gardenos-prod/host/data.sh" || die "changed definitions are missed, or their query is cut off"
}

choices_need_yes_or_no() {
    local pair
    for pair in 'yes\n=closed' 'y\n=closed' 'Yes\n=closed' 'no\n=open' 'N\n=open' '\nyse\nyes\n=closed'; do
        [ "$(answered "${pair%=*}")" = "SIGN_UPS=${pair#*=}" ] || die "the answer ${pair%=*} gives $(answered "${pair%=*}")"
    done
    [ "$(answered '')" = stopped ] || die "the end of the input counts as an answer"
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
    LEAVE_OUT='' image=none var=$work/var stack=$work/stack settings=$work/settings
    mkdir "$var" "$stack"
    ln -s "$files"/{host,patroni,postgres,scripts} "$stack"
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

# fails_with TEXT COMMAND...: leaves the output in $work/failure.log. As a job, the command runs under `set -e`.
fails_with() {
    "${@:2}" >"$work/failure.log" 2>&1 &
    ! wait $! || die "${*:2} succeeds, and should say: $1"
    grep -qF -- "$1" "$work/failure.log" || die "'$1' is missing from: $(<"$work/failure.log")"
}

# The extension that is left out has a type, a table with data and a function, like pgmq.
with_queue_left_out() {
    LEAVE_OUT=tcn
    in_old postgres "create extension tcn; create schema queue; create type queue.message as (id int, body text); create table queue.items(id serial primary key);
        create function queue.send(text) returns int language sql immutable as 'select 1';
        alter extension tcn add schema queue; alter extension tcn add type queue.message; alter extension tcn add table queue.items;
        alter extension tcn add sequence queue.items_id_seq; alter extension tcn add function queue.send; insert into queue.items default values"
}

list_only_databases() {
    here=$work/clone/host received=$work
    mkdir -p "$here"
    # shellcheck disable=SC2317 # list_changes calls these functions
    {
        copy_service_settings() { :; }
        public_ports() { :; }
        read_old_services() { :; }
        application_database() { echo postgres; }
        address_changes() { :; }
    }
    WITHOUT_SUPABASE=yes list_changes
}

# details_of LIST: prints the name of the file with the details.
details_of() { sed -n 's/.*the complete list is in \(.*\) on the server$/\1/p' "$1"; }

dependents_are_omitted() {
    local name
    with_queue_left_out
    in_old postgres "create role reader; create table mails(id int primary key, body text); insert into mails values (1, 'a');
        create function next_mail() returns setof queue.message language sql as 'select 1, null';
        comment on function next_mail is 'omitted'; grant execute on function next_mail to reader;
        create function next_mail(int) returns int language sql as 'select 1'; comment on function next_mail(int) is 'kept';
        create function \"Send it\"(t text) returns int language sql immutable return queue.send(t);
        create index by_queue on mails(\"Send it\"(body)); comment on index by_queue is 'omitted';
        create materialized view sent as select \"Send it\"(body) as n from mails; create unique index on sent(n); grant select (n) on sent to reader;
        create view last_sent as table sent; create trigger t instead of insert on last_sent for each row execute function triggered_change_notification();
        create type envelope as (m queue.message); create domain letters as envelope[];
        create function queue.own() returns int language sql as 'select 1';
        alter table queue.items enable row level security; create policy own on queue.items using (true); create publication items for table queue.items, mails"
    ASK=no MODE=deploy list_only_databases >"$work/changes.log"
    move
    for name in 'function public.next_mail()' 'function public."Send it"(' 'index public.by_queue' 'materialized view public.sent' 'view public.last_sent' \
        'type public.envelope' 'type public.letters' 'function queue.own()'; do
        grep -F "$name" "$(details_of "$work/changes.log")" | grep -q 'is omitted, because it needs tcn' || die "the list of changes does not name the $name"
        grep -qF "$name" "$work/compare.log" || die "the comparison does not name the $name"
    done
    [ "$(in_new postgres "select next_mail(1), obj_description('next_mail'::regproc), body from mails")" = '1|kept|a' ] || die "more than the dependents is omitted"
    echo "    the dependents of an omitted extension are omitted and named"
}

protections_are_not_omitted() {
    local name
    with_queue_left_out
    in_old postgres "create function allowed(t text) returns bool language sql immutable return queue.send(t) = 1;
        create table mails(body text constraint sendable check (allowed(body)), ticket int default queue.send(''), copy queue.message);
        create policy narrow on mails as restrictive using (allowed(body)); create unique index once on mails(queue.send(body));
        create trigger guard after insert on mails for each row execute function triggered_change_notification();
        create domain body as text constraint short check (allowed(value)); create table queue.own(n int)"
    ASK=yes MODE=deploy fails_with 'Change or drop' list_only_databases
    for name in 'policy narrow on public.mails' 'constraint sendable on public.mails' 'default value for public.mails.ticket' 'column public.mails.copy' \
        'index public.once' 'trigger guard on public.mails' 'constraint short on public.body' 'table queue.own'; do
        grep -qF "$name needs tcn" "$work/failure.log" || die "the check does not refuse the $name: $(<"$work/failure.log")"
    done
    fails_with 'policy narrow' move
    echo "    what holds or protects data is not omitted with an extension"
}

one_column_is_accepted() {
    local accepted=$stack/accepted-differences
    in_old postgres "create function code(n int) returns text language sql immutable return 'A-' || n;
        create table invoices(n int, note text, code text generated always as (code(n)) stored, twice int generated always as (2 * n) stored);
        create table \"Old notes\"(n int, \"a.b\" text generated always as (nullif(code(n), 'A-7')) stored) partition by list (n);
        create table \"Part one\" partition of \"Old notes\" default;
        insert into invoices select generate_series(1, 3000); insert into \"Old notes\" values (7);
        create or replace function code(n int) returns text language sql immutable return case when n in (7, 2999) then 'B-' else 'A-' end || n;
        delete from invoices where n = 7"
    fails_with '"A-2999" becomes "B-2999"' move
    grep -q '"Part one"."a.b" .* null becomes "B-7"' "$work/failure.log" || die "no value of the second column is shown: $(<"$work/failure.log")"
    sed -n 's/^    \(.*: values\)$/\1/p' "$work/failure.log" >"$accepted"
    [ "$(wc -l <"$accepted")" = 2 ] || die "not exactly the two columns differ: $(<"$accepted")"
    compare_all new "$var/final" locked >/dev/null
    in_new postgres "update invoices set note = 'damaged' where n = 1"
    fails_with 'table public.invoices: rows' compare_all new "$var/final" locked
    ln -s final "$var/backup"
    same_definitions || die "the step backup would be repeated"
    echo "    a generated column is shown with both values, and accepted without its table"
}

failing_sign_ups_stop_the_move() {
    local name ASK=no MODE=deploy
    with_queue_left_out
    in_old postgres "create schema auth; create table auth.users(id int); create table profiles(id int);
        create function direct() returns trigger language plpgsql as 'begin perform queue.send(null); return new; end';
        create function helper() returns int language plpgsql as 'begin return queue.send(null); end';
        create function indirect() returns trigger language plpgsql as 'begin perform public.helper(); return new; end';
        create function profile() returns trigger language plpgsql as 'begin insert into public.profiles values (new.id); return new; end';
        create function token() returns trigger language plpgsql as \$\$begin perform current_setting('app.settings.jwt_secret'); return new; end\$\$;
        create function harmless() returns trigger language plpgsql as \$\$begin
            -- perform queue.send(null);
            perform current_setting('app.settings.jwt_secret', true) from public.profiles; update public.profiles set id = id; return new; end\$\$;
        create trigger announce after insert on profiles for each row execute function direct();
        create trigger farewell after delete on auth.users for each row execute function direct();
        create trigger harmless after insert on auth.users for each row execute function harmless()"
    list_only_databases >/dev/null
    for name in direct indirect profile token; do
        in_old postgres "create trigger $name after insert on auth.users for each row execute function $name()"
        fails_with "    postgres: trigger $name on auth.users" list_only_databases
        ASK=yes list_only_databases >"$work/changes.log"
        grep -q "SIGN-UPS FAIL, because the trigger $name " "$work/changes.log" || die "the operator is asked without being told of $name"
        MODE=rehearse list_only_databases >/dev/null
        if [ "$name" = direct ]; then
            in_old postgres 'alter table auth.users disable trigger direct'
        else
            sed -n 's/^    \(postgres: \)/\1/p' "$work/failure.log" >>"$work/clone/accepted-differences"
        fi
        list_only_databases >/dev/null
    done
    echo "    --yes does not continue if sign-ups would fail"
}

privileges_stay_the_same() {
    local database before query="create table later(n serial); create function later() returns int language sql as 'select 1';
        select distinct name, grantee::regrole::text, privilege_type, is_grantable from (
            select relname::text, relacl from pg_class where relnamespace = 'public'::regnamespace
            union all select attname, attacl from pg_attribute where attrelid = 'notes'::regclass
            union all select proname, proacl from pg_proc where pronamespace = 'public'::regnamespace
            union all select nspname, nspacl from pg_namespace where nspname = 'public'
            union all select concat_ws(' ', defaclrole::regrole, defaclnamespace::regnamespace, defaclobjtype), defaclacl from pg_default_acl
        ) lists(name, acl), aclexplode(acl) order by 1, 2, 3"
    in_old postgres 'create role anon; create role authenticated; create role service_role; create role supabase_admin superuser'
    in_old postgres 'create database closed'
    in_old postgres 'create database partly'
    # As in Supabase, with one table that its owner has closed.
    in_old postgres "grant usage on schema public to anon, authenticated, service_role;
        alter default privileges for role postgres, supabase_admin in schema public grant all on tables to postgres, anon, authenticated, service_role;
        alter default privileges for role postgres, supabase_admin in schema public grant all on sequences to anon, authenticated, service_role;
        alter default privileges for role postgres, supabase_admin in schema public grant all on functions to anon, authenticated, service_role;
        create table notes(id serial); create table salaries(); revoke all on salaries from anon, authenticated"
    in_old closed 'revoke all on schema public from public; alter default privileges revoke execute on functions from public; create table notes(id serial)'
    in_old partly 'create table notes(id serial); grant select (id) on notes to anon; alter default privileges grant select on tables to authenticated with grant option'
    move
    for database in postgres closed partly; do
        # As if each were the database of Supabase's services.
        echo "POSTGRES_DB=$database" >"$settings"
        complete_database new "$database" "$var/final"
    done
    compare_all new "$var/final" locked >/dev/null
    for database in postgres closed partly; do
        before=$(in_old "$database" "begin; $query; rollback")
        [ "$before" = "$(in_new "$database" "begin; $query; rollback")" ] || die "the privileges in $database differ: $(diff - <(in_new "$database" "$query") <<<"$before")"
    done
    in_new closed 'grant select on notes to anon; grant usage on schema public to authenticated; alter default privileges in schema public grant all on tables to anon'
    fails_with 'the copy has 3 unintended differences' compare_all new "$var/final" locked
    echo "    grants and default privileges are exactly the old ones"
}

# Supabase's default privileges let anon write to PostGIS's spatial_ref_sys, so owners give it row-level security.
extension_tables_stay_protected() {
    local query="begin; set role anon; with gone as (delete from part_config returning 1) select count(*) from gone; select parent_table from part_config; rollback"
    in_old postgres "create role anon; create role \"Some readers\"; alter default privileges grant all on tables to anon; create extension pg_partman;
        insert into part_config(parent_table, control, partition_type, partition_interval) values ('a', 'n', 'native', '1'), ('b', 'n', 'native', '1');
        alter table part_config enable row level security, force row level security; create policy readable on part_config for select using (true);
        create policy \"Only a\" on part_config as restrictive to anon, \"Some readers\" using (parent_table = 'a') with check (control <> 'it''s')"
    move
    [ "$(in_new postgres "$query")" = $'0\na' ] || die "an extension's table has lost its row-level security: $(in_new postgres "$query")"
    in_new postgres 'alter table part_config no force row level security; drop policy "Only a" on part_config'
    fails_with 'the copy has 2 unintended differences' compare_all new "$var/final" locked
    echo "    an extension's table keeps its row-level security and its policies"
}

routine_is_not_shown() {
    in_old postgres 'create table notes(); create unlogged table cache()'
    move
    [ "$(grep -v 'routine differences\|identical\|locale' "$work/compare.log" | grep -cv 'unlogged\|public.cache')" = 0 ] || die "routine differences are shown: $(<"$work/compare.log")"
    grep -qx ' *role supabase_auth_admin' "$var/final/differences" || die "the routine differences are not recorded"
}

later_losses_are_found() {
    local name WITHOUT_SUPABASE=no MODE=deploy
    local -A damage=(
        ['table public.carts: rows']='truncate carts'
        ['table public.notes: rows']='update notes set n = 0 where n = 1'
        ['table public.storage: rows']='delete from storage where n = 1; insert into storage values (3), (4)'
        ['sequence public.tickets: position']='alter sequence tickets restart'
        ['table auth.users: rows']='delete from auth.users where n = 1'
        ['policy own on auth.users']='drop policy own on auth.users'
        ['table public.notes: privileges of anon']='grant select on notes to anon'
    )
    # shellcheck disable=SC2317 # the steps call it
    leader_container() { echo new; }
    in_old postgres "create schema auth; create table auth.users as select generate_series(1, 2) n; create policy own on auth.users using (true);
        create table auth.sessions as table auth.users; create table carts as table auth.users; create table notes as table carts; create table storage as table carts;
        create sequence tickets; select setval('tickets', 41); create table audit(n serial, tag text); create publication everything for all tables;
        alter table carts replica identity full; alter table notes replica identity full; alter table storage replica identity full;
        alter table auth.users replica identity full; alter table auth.sessions replica identity full;
        create function audit() returns event_trigger language plpgsql as 'begin insert into public.audit(tag) values (tg_tag); end';
        create event trigger audit on ddl_command_end execute function audit()" >/dev/null
    step_restore >/dev/null
    # What the services and the verification do.
    in_new postgres 'alter table auth.users add phone text default 1; delete from auth.sessions; create table auth.factors(); create table smoke(); drop table smoke'
    step_compare >/dev/null
    WITHOUT_SUPABASE=yes fails_with 'table auth.sessions: rows' step_compare
    in_new postgres "${damage['table public.notes: rows']}"
    MODE=rehearse step_compare >/dev/null
    for name in "${!damage[@]}"; do in_new postgres "${damage[$name]}"; done
    fails_with 'the copy has changed' step_compare
    for name in "${!damage[@]}"; do grep -qxF "    postgres: $name" "$work/failure.log" || die "a later change is not found: $name"; done
    MODE=rehearse fails_with 'table public.carts: rows' step_compare
    echo "    the last comparison finds each of ${#damage[@]} later changes, and allows the services' migrations"
}
