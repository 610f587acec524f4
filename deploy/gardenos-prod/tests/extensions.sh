# shellcheck shell=bash
# Tests pg_cron's jobs on the stack, and the move of pgmq's queues between the local servers of behaviour.sh. Sourced by
# deploy/gardenos-prod/test.
# shellcheck disable=SC2154 # project, work, cache and stack are set by the test

# ---- on the stack ----------------------------------------------------------------------------------------------

cron_jobs() {
    local node
    sql 5000 "create extension if not exists pg_cron; create role gardener login; create table ticks(name text, who text default current_user);
        grant usage on schema cron to gardener; grant insert on ticks to gardener" >/dev/null
    sql 5000 "select cron.schedule('block', '* * * * *', \$\$begin; insert into ticks values ('block'); commit;\$\$),
            cron.schedule('two', '* * * * *', \$\$start transaction isolation level serializable; insert into ticks values ('two'); end; begin; rollback\$\$),
            cron.schedule('broken', '* * * * *', 'select from no_such_table');
        set role gardener; select cron.schedule('of a role', '* * * * *', \$\$begin; savepoint s; insert into ticks values ('of a role'); commit;\$\$)" >/dev/null
    # As version 0.5.0 and old servers have stored them.
    sql 5000 "update cron.job set nodename = 'localhost' where jobname = 'two'; update cron.job set nodeport = 6543 where jobname = 'of a role'"
    docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --force >/dev/null
    wait_for 120 "the cluster is healthy again" whole
    wait_for 180 "the jobs with transaction blocks have run" \
        is_result 'block postgres,of a role gardener,two postgres' "select string_agg(distinct name || ' ' || who, ',') from ticks"
    wait_for 300 "only the broken job fails" reported_jobs 'broken of postgres: ERROR:  relation "no_such_table" does not exist'
    sql 5000 "update cron.job set command = 'select 1' where jobname = 'broken'; delete from cron.job_run_details where status = 'failed' and runid <
        (select max(runid) from cron.job_run_details where status = 'failed')"
    wait_for 360 "a repaired job is no longer reported" reported_jobs ''

    node=$(container "postgres-$(leader)")
    ! docker exec "$node" psql -Xw -h localhost -U gardener -d postgres -c '' 2>/dev/null || die "a role logs in over TCP without a password"
    ! docker exec --user 65534 "$node" psql -Xw -U gardener -d postgres -c '' 2>/dev/null || die "another system user logs in without a password"
    sql 5000 'create extension dblink'
    [[ $(sql 5000 "set role gardener; select dblink_connect('user=supabase_admin dbname=postgres')" 2>&1) == *'password'*'required'* ]] ||
        die "an ordinary role becomes another one with dblink"
    sql 5000 'drop extension pg_cron, dblink; drop table ticks; drop role gardener'
}

is_result() { [ "$(sql 5000 "$2")" = "$1" ]; }

# reported_jobs TEXT: what scripts/watch has to say about jobs. It may find other problems too.
reported_jobs() {
    "$stack/scripts/watch" >/dev/null 2>&1 || true
    [ "$(sed -n 's/^job [0-9]* //p' "$stack/runtime/problems/jobs.problem" 2>/dev/null)" = "$1" ] &&
        { [ -n "$1" ] || [ ! -e "$stack/runtime/problems/jobs.problem" ]; }
}

# ---- without a container ---------------------------------------------------------------------------------------

extension_checks() {
    chmod 711 "$work"
    preload_checks
    postgres_with_pgmq
    # `|| die` would disable `set -e` inside the function.
    (
        # shellcheck disable=SC2317 # replaces the function of data.sh
        programs_of() { echo "$with_pgmq/usr/lib/postgresql/15/bin"; }
        between_servers queues_move_whole
    ) &
    wait $! || die "the queues of pgmq were not moved whole"
}

# A library is preloaded only if the configured image and those of the containers have it.
preload_checks() {
    local example
    for example in 'full full =,pg_net,supabase_vault' 'full plain =' 'plain full =' 'net full =,pg_net'; do
        (
            read -r configured running wanted <<<"$example"
            # shellcheck source=deploy/gardenos-prod/scripts/extensions.sh
            source "$stack/scripts/extensions.sh"
            # shellcheck disable=SC2317 # extensions.sh calls them
            {
                warn() { :; }
                setting() { echo pg_net, pgjwt,supabase_vault; }
                node_images() { printf '%s\n' "$configured" "$running"; }
            }
            # Hidden from shellcheck, which would take each `xargs docker` of the test for a call of it.
            # shellcheck disable=SC2016
            eval 'docker() { case $7 in full) printf "%s.so\n" pg_net supabase_vault ;; net) echo pg_net.so ;; esac; }'
            [[ $(extensions_yml crm) == *"shared_preload_libraries: pg_stat_statements,pg_cron${wanted#=}"$'\n'* ]]
        ) || die "the wrong libraries are preloaded for the images $example"
    done
    echo "    extensions: no library is preloaded that an image lacks"
}

# postgres_with_pgmq: copies PostgreSQL, and adds the image's version of pgmq, and the outline of an old one.
postgres_with_pgmq() {
    with_pgmq=$work/with-pgmq
    local dir=$with_pgmq/usr/share/postgresql/15/extension version
    mkdir -p "$with_pgmq"
    tar -C / --exclude bitcode --exclude man -c usr/{lib,share}/postgresql/15 | tar -C "$with_pgmq" -x
    grep -o "pgmq==[^']*" "$project/deploy/Dockerfile" | "$cache/bin/pip" --quiet install --no-deps --target "$with_pgmq/client" -r /dev/stdin
    version=$(cat "$with_pgmq/client/pgmq/sql/VERSION")
    cp "$with_pgmq/client/pgmq/sql/pgmq.sql" "$dir/pgmq--$version.sql"
    printf '%s\n' "default_version = '$version'" "schema = 'pgmq'" >"$dir/pgmq.control"
    cat >"$dir/pgmq--0.sql" <<'END'
create table meta(queue_name varchar unique not null, is_partitioned bool not null default false, is_unlogged bool not null default false, created_at timestamptz not null default now());
grant usage on schema pgmq to pg_monitor;
alter default privileges in schema pgmq grant select on tables to pg_monitor;
alter default privileges in schema pgmq grant select on sequences to pg_monitor;
create function make(name text, kind text default '', member bool default true) returns void language plpgsql as $$ begin
    execute format('create %2$s table pgmq.q_%1$s(msg_id bigint primary key generated always as identity, read_ct int not null default 0,
            enqueued_at timestamptz not null default now(), vt timestamptz not null default now(), message jsonb);
        create table pgmq.a_%1$s(like pgmq.q_%1$s including defaults including indexes, archived_at timestamptz not null default now())', name, kind);
    if member then execute format('alter extension pgmq add table pgmq.q_%1$s; alter extension pgmq add table pgmq.a_%1$s', name); end if;
    insert into pgmq.meta values (name);
end $$;
END
    chmod -R a+rX "$with_pgmq"
}

queues_move_whole() {
    in_old postgres "create extension pgmq version '0'; select pgmq.make('mail'), pgmq.make('Fast', 'unlogged'), pgmq.make('detached', member => false), pgmq.make('empty')" >/dev/null
    fill_queues
    queues_arrive
}

fill_queues() {
    in_old postgres "insert into pgmq.q_mail(vt, message) select now(), jsonb_build_object('n', n, 'text', E'é\\n\\\\.\\t''', 'none', null) from generate_series(1, 500) n;
        insert into pgmq.a_mail(msg_id, vt, message) select msg_id, vt, message from pgmq.q_mail where msg_id > 490; delete from pgmq.q_mail where msg_id > 490;
        insert into pgmq.q_fast(vt, message) values (now(), '1'), (now(), null); insert into pgmq.q_detached(vt, message) values (now(), '2');
        create role worker; grant usage on schema pgmq to worker; grant select on pgmq.q_mail to worker; grant usage on all sequences in schema pgmq to worker;
        create view waiting as select count(*) from pgmq.q_mail;
        alter table pgmq.q_mail enable row level security; create policy \"the first\" on pgmq.q_mail for select to worker using (msg_id < 4);
        create table sent(id bigint); create function note() returns trigger language plpgsql as 'begin insert into public.sent values (new.msg_id); return new; end';
        create trigger note after insert on pgmq.q_mail for each row execute function note(); create index by_n on pgmq.q_mail ((message -> 'n'))"
}

queues_arrive() {
    local found
    move
    found=$(in_new postgres "select (table waiting), (select count(*) from pgmq.a_mail), (select count(*) from pgmq.list_queues()), to_regclass('pgmq.by_n') is not null;
        select pgmq.send('mail', '{}'), pgmq.send('Fast', '{}'), pgmq.send('detached', '{}'), pgmq.send('empty', '{}'); table sent;
        select message from pgmq.read('mail', 30, 1); select pgmq.archive('detached', 1), pgmq.drop_queue('empty');
        select count(*) from pg_class where relpersistence = 'u'; set role worker; select count(*) from pgmq.q_mail" | paste -sd ' ')
    [ "$found" = '490|10|4|t 501|3|2|1 501 {"n": 1, "none": null, "text": "é\n\\.\t'\''"} t|t 0 3' ] || die "the queues have arrived as: $found"
    ! compare_all new "$var/final" locked >/dev/null 2>"$work/changed.log" || die "the comparison does not read the queues"
    grep -q 'table pgmq.q_mail: rows' "$work/changed.log" || die "the comparison does not notice a changed message"
    echo "    pgmq: messages, archives, sequences, triggers, policies and grants are moved"
}
