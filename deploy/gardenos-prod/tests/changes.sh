# shellcheck shell=bash
# Tests that the list of changes is complete and short, on the local servers of behaviour.sh. Sourced by
# deploy/gardenos-prod/test.
# shellcheck disable=SC2154 # work and stack are set by the test

changes_checks() {
    local check
    chmod 711 "$work"
    for check in computed_data_is_refused users_of_failing_functions_are_named sort_order_is_named unlogged_parents_are_refused \
        skipped_databases_are_named long_lists_are_short refusals_name_pigsty old_services_are_named; do
        # `|| die` would disable `set -e` inside the function.
        between_servers "$check" &
        wait $! || die "$check has failed"
    done
    install_missing gpg=/usr/bin/gpg gpg-agent=/usr/bin/gpg-agent dpkg-dev=/usr/bin/dpkg-scanpackages
    "$stack/tests/pigsty"
}

# has FILE TEXT...
has() {
    local text
    for text in "${@:2}"; do grep -qF -- "$text" "$1" || die "'$text' is missing from: $(<"$1")"; done
}

lacks() { ! grep -E -- "$2" "$1" || die "'$2' is in $1"; }

# PostgreSQL does not know that token() needs the extension.
with_failing_token() {
    with_queue_left_out
    in_old postgres "create function token(n int) returns int language plpgsql immutable as 'begin return queue.send(null); end';
        create operator @@@ (function = token, rightarg = int)"
}

computed_data_is_refused() {
    with_failing_token
    in_old postgres "create table links(id int constraint valid check (@@@ id > 0), t int generated always as (token(id)) stored, plain int default token(1));
        insert into links values (1); create index by_token on links(token(id)); create domain signed as int constraint genuine check (token(value) > 0);
        create view tokens as select token(1); create materialized view kept as table tokens; create materialized view unused as table tokens with no data;
        create table parts(id int) partition by list (token(id)); create statistics spread on (token(id)) from links"
    ASK=yes MODE=deploy fails_with 'Change or drop' list_only_databases
    sed -n '/^error/,$p' "$work/failure.log" >"$work/refusal.log"
    has "$work/refusal.log" 'generated column public.links.t needs tcn through the function public.token(integer)' 'constraint valid on public.links' \
        'index public.by_token' 'constraint genuine on public.signed' 'materialized view public.kept' 'table public.parts' 'statistics object public.spread'
    lacks "$work/refusal.log" 'plain|unused|view public.tokens'
    fails_with 'generated column public.links.t' move
    echo "    what a restore would compute with a failing function is refused by name"
}

users_of_failing_functions_are_named() {
    with_failing_token
    in_old postgres "create table notes(id int); create policy own on notes using (token(id) = 1);
        create table remarks(id int); create policy visible on remarks using (id in (select id from notes));
        create view tokens as select @@@ 1 as n; create function first_token() returns int language plpgsql as 'begin return min(n) from tokens; end';
        create schema cron; create table cron.job as select 7 as jobid, 'select first_token()' as command;
        create function pass() returns trigger language plpgsql as 'begin return new; end';
        create table visits(id int); create trigger rare before update on visits for each row when (token(new.id) = 1) execute function pass();
        create table quiet(id int); create trigger off before update on quiet for each row when (token(new.id) = 1) execute function pass();
        alter table quiet disable trigger off;
        create schema extensions; create function extensions.apply_pg_net_grants() returns void language plpgsql as 'begin perform queue.send(null); end';
        create function extensions.own() returns void language plpgsql as 'begin perform queue.send(null); exception when others then null; end'"
    ASK=yes MODE=deploy list_only_databases >"$work/changes.log"
    has "$work/changes.log" 'queries of public.notes' 'extensions.own() fails, possibly without an error,' '3 functions, 1 job, 1 other object, 2 policies, 1 table, 1 view'
    has "$(details_of "$work/changes.log")" 'queries of public.notes (policy own)' 'queries of public.remarks (policy visible)' 'the view public.tokens' \
        'the function public.first_token()' 'the pg_cron job 7' 'writes to public.visits (trigger rare)'
    lacks "$(details_of "$work/changes.log")" 'apply_pg_net_grants|quiet'
    echo "    the policies, views, triggers and jobs that use a failing function are named"
}

sort_order_is_named() {
    local options
    for options in "locale_provider icu icu_locale 'en-US'=ICU en-US" "locale_provider icu icu_locale 'sv'=ICU sv" "encoding LATIN1 locale 'C'=LATIN1"; do
        in_old template1 'drop database postgres'
        in_old template1 "create database postgres template template0 ${options%=*}"
        database_changes >"$work/changes.log"
        grep 'database postgres .*sort order' "$work/changes.log" | grep -qF "${options#*=}" || die "the list does not name ${options#*=}: $(<"$work/changes.log")"
    done
    in_old template1 'drop database postgres'
    in_old template1 'create database postgres'
    in_old postgres "create database shop template template0 locale_provider icu icu_locale 'sv'"
    database_changes >"$work/changes.log"
    lacks "$work/changes.log" shop
    move
    [ "$(in_new shop "select 'z' < 'ä' and 'a' < 'B'")" = t ] || die "a database that the move creates has lost its locale provider"
    echo "    a locale provider is kept, or the change of order is listed"
}

skipped_databases_are_named() {
    in_old postgres 'create database archive allow_connections false'
    in_old postgres 'create database "new tenant" is_template true'
    database_changes >"$work/changes.log"
    has "$work/changes.log" 'database archive is not moved' 'ALTER DATABASE "new tenant" IS_TEMPLATE false'
    lacks "$work/changes.log" 'database (template[01]|postgres) is not moved'
    echo "    a database that the move skips is listed"
}

unlogged_parents_are_refused() {
    in_old postgres "create unlogged table carts(id int primary key) partition by hash(id);
        create unlogged table c0 partition of carts for values with (modulus 1, remainder 0); create unlogged table items(cart int references carts);
        create unlogged table \"Day's\"(id int primary key) partition by list (id); create unlogged table hours(day int references \"Day's\");
        create unlogged table trees(id int primary key, parent int references trees) partition by range (id);
        create unlogged table alone(id int) partition by list (id)"
    ASK=yes MODE=deploy fails_with 'Change or drop' list_only_databases
    has "$work/failure.log" 'partitioned table public.carts' "partitioned table public.\"Day's\"" 'partitioned table public.trees'
    lacks "$work/failure.log" 'partitioned table public.alone'
    keep_unlogged=yes check_dependents
    in_old postgres "drop table items, hours, trees"
    PG_MAJOR=18 fails_with 'partitioned table public.alone' check_dependents
    move
    echo "    an unlogged partitioned table that cannot be moved is refused by name"
}

long_lists_are_short() {
    with_queue_left_out
    in_old postgres "create schema cron; create table cron.job as select n as jobid, format('select f%s()', n) as command from generate_series(1, 6) n;
        create function dispatch() returns trigger language plpgsql as 'begin perform queue.send(null); return new; end';
        do \$\$ begin for n in 1..130 loop execute format(\$f\$create unlogged table t%1\$s(id int); create view v%1\$s as select queue.send(null);
            create trigger tell after insert on t%1\$s for each row execute function dispatch();
            create function f%1\$s() returns void language plpgsql as 'begin insert into t%1\$s values (1); end';
            create function g%1\$s() returns void language plpgsql as 'begin perform queue.send(null); end'\$f\$, n); end loop; end \$\$"
    ASK=yes MODE=deploy list_only_databases >"$work/changes.log"
    [ "$(fold -w 80 "$work/changes.log" | wc -l)" -le 24 ] || die "the list has $(fold -w 80 "$work/changes.log" | wc -l) lines"
    has "$work/changes.log" 'public.dispatch() fails' '261 functions' '130 tables' '6 jobs'
    has "$(details_of "$work/changes.log")" 'public.f130()' 'public.g130() fails' 'writes to public.t130' 'view public.v130 is omitted' 'table public.t130 becomes logged'
    echo "    the list is grouped by cause, and a file has the details"
}

refusals_name_pigsty() {
    local names
    for names in pg_net supabase_vault pgjwt,pg_net; do
        about_extensions "$names" >"$work/refusal.log"
        LEAVE_OUT=$names ASK=yes MODE=deploy list_only_databases >"$work/changes.log"
        has "$work/refusal.log" 'Pigsty, a third party' BUILD_ARGUMENTS=PIGSTY=yes CUSTOM_EXTENSIONS=pg_net,supabase_vault
        has "$work/changes.log" 'Pigsty, a third party'
    done
    about_extensions pgjwt >"$work/refusal.log"
    lacks "$work/refusal.log" Pigsty
}

# shellcheck disable=SC2034 # changes.sh reads the variables
old_services_are_named() {
    local -A old_value=([GOTRUE_JWT_KEYS]='[{"kty":"EC","d":"private"}]')
    mkdir -p "$work"/functions/{main,_shared,send-mail,'stripe hook'}
    touch "$work"/functions/{main,send-mail,'stripe hook'}/index.ts
    # shellcheck disable=SC2016 # hidden from shellcheck, as in extensions.sh
    eval 'docker() { [ "${*: -1}" = "$container" ] && echo "/var/deno/functions $work/functions"; }'
    container=supabase-edge-functions missing_services >"$work/changes.log"
    has "$work/changes.log" 'Edge Functions' 'send-mail, stripe hook' 'signing keys'
    lacks "$work/changes.log" 'main|_shared|private'
    old_value[GOTRUE_JWT_KEYS]='[]'
    container=none missing_services >"$work/changes.log"
    lacks "$work/changes.log" .
    echo "    Edge Functions and signing keys are named if the old installation has them"
}
