-- Follows jobs.sql and extensions.sql. Finds what fails without an omitted object or the old JWT secret. PostgreSQL records
-- no dependencies for the text of functions and jobs, so that is searched; all else follows from the catalog.
texts(classid, objid, text, path) as materialized (
    select tableoid, oid, lower(regexp_replace(case prosrc when '' then pg_get_functiondef(oid) else prosrc end, '^\s*--.*', '', 'gn')),
            array_to_string(proconfig, ' ') from pg_proc p
        where oid >= 16384 and (p.tableoid, oid) not in (select classid, objid from members union select classid, objid from lost)
            -- Supabase's own functions call an extension only if it exists, or are disabled.
            and (pronamespace::regnamespace::text, prorettype) not in (('extensions', 'event_trigger'::regtype), ('supabase_functions', 'trigger'::regtype))
            and (pronamespace::regnamespace::text, proname::text) not in (('extensions', 'apply_pg_net_grants'), ('extensions', 'grant_pg_net_api_access'))
    -- A job has no catalog, and so the class 0.
    union all select 0, jobid::oid, lower(command), null from :jobs jobs),
-- The triggers and defaults that a write runs. Of the bits in tgtype, 4 is INSERT, 8 DELETE and 16 UPDATE.
writes(classid, objid, relation, cause, verbs) as (
    select tableoid, oid, tgrelid, 'trigger ' || quote_ident(tgname), concat_ws('|', case when tgtype & 4 > 0 then 'into' end,
            case when tgtype & 8 > 0 then 'delete\s+from' end, case when tgtype & 16 > 0 then 'update' end, case when tgtype & 32 > 0 then 'truncate' end)
        from pg_trigger where not tgisinternal
    union all select d.tableoid, d.oid, adrelid, 'a default', 'into' from pg_attrdef d join pg_attribute on (attrelid, attnum) = (adrelid, adnum) where attgenerated = ''),
-- How a text names an object: the patterns before and after the name.
mentions(classid, objid, schema, name, prefix, suffix) as materialized (
    select tableoid, oid, pronamespace::regnamespace::text, proname::text, '', '"?\s*\(' from pg_proc where oid >= 16384
    union all select tableoid, oid, relnamespace::regnamespace::text, relname::text, '', '\M' from pg_class where oid >= 16384 and relkind <> 'i'
    union all select classid, objid, relnamespace::regnamespace::text, relname::text, format('\m(%s)\s+"?', verbs), '\M' from writes join pg_class on oid = relation
    union all select 0, 0, 'public', 'current_setting', '', $$\s*\(\s*'app\.settings\.jwt_secret'(::text)?\s*\)$$),
-- Which object runs which other. A view stands for its rule. A policy's subquery is subject to the policies of its table.
uses(classid, objid, objsubid, refclassid, refobjid) as materialized (
    select case when ev_class is null then classid else 'pg_class'::regclass::oid end, coalesce(ev_class, objid), objsubid, refclassid, refobjid
        from pg_depend left join pg_rewrite r on (r.tableoid, r.oid, ev_type) = (classid, objid, '1')
        where deptype = 'n' and refobjid >= 16384 and (classid, objid) not in (select classid, objid from lost union select tableoid, oid from pg_trigger where tgenabled not in ('O', 'A'))
            and (refclassid in ('pg_proc'::regclass, 'pg_operator'::regclass) or refclassid = 'pg_class'::regclass and refobjid in (select oid from pg_class where relkind = 'v'))
    union select classid, objid, 0, p.tableoid, p.oid from pg_depend join pg_policy p on (classid, refclassid, refobjid) = (p.tableoid, 'pg_class'::regclass, polrelid)
        where deptype = 'n' and polcmd in ('r', '*') and polrelid <> (select polrelid from pg_policy where oid = objid)),
-- The caller is the function or job whose own text names the origin.
reached(classid, objid, objsubid, caller_class, caller, origin, missing) as (
    select classid, objid, 0, null::oid, null::oid, format('%s.%s of %s', schema, name, extname), extname from lost join mentions using (classid, objid) where prefix = ''
    union select 0, 0, 0, null, null, 'the setting app.settings.jwt_secret', 'the old JWT secret'
    union select n.classid, n.objid, n.objsubid, coalesce(caller_class, n.classid), coalesce(caller, n.objid), origin, missing from reached r, lateral (
        select t.classid, t.objid, 0 as objsubid from mentions m
            join texts t on case when strpos(text, lower(name)) > 0 then text ~* format('%s(\m%s"?\s*\.\s*%s)"?%s%s', prefix, regexp_replace(btrim(schema, '"'), '\W', '.?', 'g'),
                case when schema in ('public', 'extensions') or strpos(path, schema) > 0 then '|(?<![.\w"])' end, regexp_replace(name, '\W', '.', 'g'), suffix) end
            where (m.classid, m.objid) = (r.classid, r.objid) and r.objsubid = 0
        union all select classid, objid, objsubid from uses where (refclassid, refobjid) = (r.classid, r.objid) and caller is not null) n),
-- `computed`: the restore, or the ANALYZE after it, runs the function.
failing as (
    select r.*, case when w.relation is not null then 'table' when polrelid is not null then 'policy' when r.classid = 0 then 'job'
                when type in ('function', 'procedure') then 'function' when type = 'view' then type else 'other object' end as kind,
        case when w.relation is not null then format('writes to %s (%s)', w.relation::regclass, cause)
            when polrelid is not null then format('queries of %s (policy %I)', polrelid::regclass, polname)
            when r.classid = 0 then 'the pg_cron job ' || r.objid
            when adrelid is not null then format('the generated column %s', substr(identity, length('for ') + 1))
            when r.classid = 'pg_proc'::regclass then 'the function ' || r.objid::regprocedure
            else format('the %s %s', type, identity) end as object,
        w.relation, cause, verbs,
        w.relation is null and (type in ('default value', 'table column', 'table constraint', 'domain constraint', 'index', 'table', 'statistics object')
            or type = 'materialized view' and (select relispopulated from pg_class where oid = r.objid)) as computed
    from reached r left join writes w using (classid, objid)
        left join pg_policy p on (p.tableoid, p.oid) = (r.classid, r.objid) left join pg_attrdef d on (d.tableoid, d.oid) = (r.classid, r.objid)
        cross join pg_identify_object(nullif(r.classid, 0), r.objid, objsubid)
    where caller is not null),
callers as (select distinct caller_class, caller, object as caller_name from failing where (classid, objid) = (caller_class, caller)),
-- Auth creates a user with an INSERT and several UPDATEs.
sign_ups as (
    select format('%s on %s', cause, relation::regclass) as name, string_agg(distinct origin, ', ') as origins from failing
    where relation in (to_regclass('auth.users'), to_regclass('auth.identities')) and verbs ~ 'into|update' group by 1),
