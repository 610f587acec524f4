-- Follows jobs.sql and extensions.sql. Prints a sentence for each object that is omitted or changed, or that fails without an omitted extension.
-- PostgreSQL records no dependencies for the text of a function or job, so the text is searched.
omitted(extname, schema, name, suffix) as (
    select extname, pronamespace::regnamespace::text, proname::text, '"?\s*\(' from lost join pg_proc p on (p.tableoid, p.oid) = (classid, objid)
    union select extname, relnamespace::regnamespace::text, relname::text, '\M' from lost join pg_class c on (c.tableoid, c.oid) = (classid, objid)),
texts(object, function, text, path) as (
    select 'the function ' || oid::regprocedure, oid, prosrc, array_to_string(proconfig, ' ') from pg_proc p
        where oid >= 16384 and (p.tableoid, oid) not in (select classid, objid from members)
            -- Supabase's own functions call an extension only if it exists, or are disabled.
            and (pronamespace::regnamespace::text, prorettype) not in (('extensions', 'event_trigger'::regtype), ('supabase_functions', 'trigger'::regtype))
    union all select 'the pg_cron job ' || jobid, null, command, null from :jobs jobs),
broken as (
    select object, function, string_agg(distinct format('%s.%s of %s', schema, name, extname), ', ') as names from omitted, texts
    where case when strpos(lower(text), lower(name)) > 0 then text ~* format('(\m%s"?\s*\.\s*%s)"?%s%s', regexp_replace(schema, '\W', '.?', 'g'),
        case when schema in ('public', 'extensions') or strpos(path, schema) > 0 then '|(?<![.\w"])' end, regexp_replace(name, '\W', '.', 'g'), suffix) end
    group by 1, 2),
changes(rank, sentence) as (
    select 1, 'these extensions are omitted, with their data: ' || string_agg(extname, ', ' order by extname) from gone
    union all select 2, format('%s fails, because it uses %s', object, names) || coalesce(', and so do writes to ' ||
        (select string_agg(format('%s (trigger %I)', tgrelid::regclass, tgname), ', ') from pg_trigger where tgfoid = function and tgenabled <> 'D'), '') from broken
    union all select 3, format('the webhook %I on %s is disabled', tgname, tgrelid::regclass) from pg_trigger
        where tgfoid = to_regproc('supabase_functions.http_request') and not exists (select from pg_extension where extname = 'pg_net' and oid not in (select oid from gone))
    union all select 4, format('the %s %s is omitted', type, identity)
        from (select classid, objid from lost except select classid, objid from members) dependents, pg_identify_object(classid, objid, 0)
        where classid in ('pg_class'::regclass, 'pg_foreign_server'::regclass, 'pg_constraint'::regclass)
    union all select 5, format('the unlogged %s %s becomes logged, because each switchover would empty it', case relkind when 'S' then 'sequence' else 'table' end, oid::regclass)
            || case when relkind = 'r' then '; writes to it get slower' || coalesce((select ', and publications of all tables include it' from pg_publication where puballtables limit 1), '') else '' end
        from pg_class c where relpersistence = 'u' and relkind in ('r', 'S') and (c.tableoid, c.oid) not in (select classid, objid from lost)
    union all select 5, format('the subscription %I is not moved', subname) from pg_subscription join pg_database d on d.oid = subdbid where datname = current_database()
    union all select 5, format('the replication slot %I is not moved', slot_name) from pg_replication_slots where database = current_database() and not temporary)
select current_database() || ': ' || sentence from changes where sentence is not null order by rank, sentence;
