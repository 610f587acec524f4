-- Follows failing.sql. Prints a sentence for each object that is omitted or changed, or that fails without an omitted extension.
-- Lines that begin with a tab are details, which only the file has.
victims as (
    select missing, caller_class, caller, object, min(array_position('{policy,table,job,view,function}', kind)) as weight
    from failing where (classid, objid) <> (caller_class, caller) group by 1, 2, 3, 4),
causes as (
    select *, row_number() over (partition by missing order by cardinality(objects) desc, caller_name) as place from (
        select missing, caller_class, caller, caller_name, array_agg(distinct origin) as origins,
            array(select object from victims v where (v.missing, v.caller_class, v.caller) = (f.missing, f.caller_class, f.caller) order by weight, object) as objects,
            (select case when text ~ '\mexception\s+when\M' then ' possibly without an error,' end from texts where (classid, objid) = (f.caller_class, f.caller)) as silent
        from failing f join callers using (caller_class, caller) where (classid, objid) = (caller_class, caller) group by 1, 2, 3, 4) c),
totals as (
    select missing, string_agg(format('%s %s', n, case when n = 1 then kind when kind = 'policy' then 'policies' else kind || 's' end), ', ' order by kind) as counts
    from (select missing, kind, count(distinct coalesce(relation, objid)) as n from failing group by 1, 2) k group by 1),
items(rank, heading, sentence) as (
    select 3, 'webhooks are disabled', format('the webhook %I on %s is disabled', tgname, tgrelid::regclass) from pg_trigger
        where tgfoid = to_regproc('supabase_functions.http_request') and not exists (select from pg_extension where extname = 'pg_net' and oid not in (select oid from gone))
    union all select 4, 'objects are omitted, because they need ' || extnames, format('the %s %s is omitted, because it needs %s', type, identity, extnames) from dependents where may_omit
    union all select 5, 'unlogged tables and sequences become logged, because each switchover would empty them; writes get slower',
            format('the unlogged %s %s becomes logged, because each switchover would empty it', case relkind when 'S' then 'sequence' else 'table' end, oid::regclass)
            || case when relkind = 'r' then '; writes to it get slower' || coalesce((select ', and publications of all tables include it' from pg_publication where puballtables limit 1), '') else '' end
        from pg_class c where relpersistence = 'u' and relkind in ('r', 'S') and (c.tableoid, c.oid) not in (select classid, objid from lost)
    union all select 6, 'subscriptions are not moved', format('the subscription %I is not moved', subname) from pg_subscription join pg_database d on d.oid = subdbid where datname = current_database()
    union all select 6, 'replication slots are not moved', format('the replication slot %I is not moved', slot_name) from pg_replication_slots where database = current_database() and not temporary),
groups as (select rank, heading, count(*) as n from items group by 1, 2),
-- The screen has three callers of each missing thing, and groups of up to three objects.
changes(rank, subject, place, step, detail, sentence) as (
    select 0, '', 0::bigint, 0::bigint, false, format('SIGN-UPS FAIL, because the %s uses %s', name, origins) from sign_ups
    union all select 1, '', 0, 0, false, 'these extensions are omitted, with their data: ' || string_agg(extname, ', ' order by extname) from gone
    union all select 2, missing, 0, 0, false, format('without %s, these fail: %s', missing, counts) || case when n > 3 then format('. The cause is in %s functions or jobs, above all:', n) else '' end
        from totals join (select missing, count(*) as n, max(cardinality(objects)) as most from causes group by 1) c using (missing) where n > 3 or most > 3
    union all select 2, missing, place, 0, place > 3, format('%s fails,%s because it uses %s', regexp_replace(caller_name, '\(.{24,}\)$', '(...)'), silent, origins[1])
            || coalesce(case when cardinality(objects) = 1 and objects[1] like 'the %' then ', and so does ' else ', and so do ' end || objects[1], '')
            || case when cardinality(objects) > 1 then format(' and %s more', cardinality(objects) - 1) else '' end from causes
    union all select 2, missing, place, 1, true, format('    %s uses %s', caller_name, array_to_string(origins, ', ')) from causes
    union all select 2, missing, place, 1 + n, true, '    through it: ' || object from causes, unnest(objects) with ordinality o(object, n)
    union all select rank, heading, 0, 0, false, n || ' ' || heading from groups where n > 3
    union all select rank, heading, 1, 0, n > 3, sentence from items join groups using (rank, heading))
select case when detail then E'\t' else '' end || current_database() || ': ' || sentence from changes where sentence is not null order by rank, subject, place, step, sentence;
