-- Follows failing.sql. Prints a sentence for each object that is omitted or changed, or that fails without an omitted extension.
changes(rank, sentence) as (
    select 0, format('SIGN-UPS FAIL, because the %s uses %s', name, origins) from sign_ups
    union all select 1, 'these extensions are omitted, with their data: ' || string_agg(extname, ', ' order by extname) from gone
    union all select 2, format('%s fails, because it uses %s', object, origins) || coalesce(', and so do writes to ' ||
        (select string_agg(format('%s (%s)', relation::regclass, cause), ', ') from writes w where w.function = failing.function), '') from failing
    union all select 3, format('the webhook %I on %s is disabled', tgname, tgrelid::regclass) from pg_trigger
        where tgfoid = to_regproc('supabase_functions.http_request') and not exists (select from pg_extension where extname = 'pg_net' and oid not in (select oid from gone))
    union all select 4, format('the %s %s is omitted, because it needs %s', type, identity, extnames) from dependents where may_omit
    union all select 5, format('the unlogged %s %s becomes logged, because each switchover would empty it', case relkind when 'S' then 'sequence' else 'table' end, oid::regclass)
            || case when relkind = 'r' then '; writes to it get slower' || coalesce((select ', and publications of all tables include it' from pg_publication where puballtables limit 1), '') else '' end
        from pg_class c where relpersistence = 'u' and relkind in ('r', 'S') and (c.tableoid, c.oid) not in (select classid, objid from lost)
    union all select 5, format('the subscription %I is not moved', subname) from pg_subscription join pg_database d on d.oid = subdbid where datname = current_database()
    union all select 5, format('the replication slot %I is not moved', slot_name) from pg_replication_slots where database = current_database() and not temporary)
select current_database() || ': ' || sentence from changes where sentence is not null order by rank, sentence;
