-- Locks all tables against writes for as long as the session lasts. The workers of pg_cron and pg_net keep their own
-- tables: they cannot be terminated while they wait for a lock, and the cutover would wait for them.
begin;
set local lock_timeout = '20s';
do $$
declare name text;
begin
    for name in select c.oid::regclass from pg_class c join pg_namespace n on n.oid = relnamespace
        where relkind in ('r', 'p') and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema'
            and (nspname::text, relname::text) not in (('cron', 'job_run_details'), ('net', 'http_request_queue'), ('net', '_http_response'))
        order by c.oid
    loop
        execute format('lock table only %s in share mode', name);
    end loop;
end
$$;
set local application_name = 'gardenos-hold';
select 'held';
