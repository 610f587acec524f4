-- Follows jobs.sql and extensions.sql. Finds the functions and jobs that fail without an omitted object or the old JWT secret,
-- also through other functions. PostgreSQL records no dependencies for their text, so the text is searched.
texts(object, function, text, path) as (
    select 'the function ' || oid::regprocedure, oid, regexp_replace(case prosrc when '' then pg_get_functiondef(oid) else prosrc end, '^\s*--.*', '', 'gn'),
            array_to_string(proconfig, ' ') from pg_proc p
        where oid >= 16384 and (p.tableoid, oid) not in (select classid, objid from members union select classid, objid from lost)
            -- Supabase's own functions call an extension only if it exists, or are disabled.
            and (pronamespace::regnamespace::text, prorettype) not in (('extensions', 'event_trigger'::regtype), ('supabase_functions', 'trigger'::regtype))
    union all select 'the pg_cron job ' || jobid, null, command, null from :jobs jobs),
-- The writes that run a function. Of the bits in tgtype, 4 is INSERT, 8 DELETE and 16 UPDATE.
writes(function, relation, cause, verbs) as (
    select tgfoid, tgrelid, 'trigger ' || quote_ident(tgname), concat_ws('|', case when tgtype & 4 > 0 then 'into' end,
            case when tgtype & 8 > 0 then 'delete\s+from' end, case when tgtype & 16 > 0 then 'update' end, case when tgtype & 32 > 0 then 'truncate' end)
        from pg_trigger where tgenabled in ('O', 'A') and not tgisinternal
    union all select refobjid, adrelid, 'a default', 'into' from pg_attrdef a join pg_depend on (classid, objid, refclassid) = (a.tableoid, a.oid, 'pg_proc'::regclass)),
-- How a text names an object: the patterns before and after the name.
mentions(classid, objid, schema, name, prefix, suffix) as (
    select tableoid, oid, pronamespace::regnamespace::text, proname::text, '', '"?\s*\(' from pg_proc where oid >= 16384
    union all select tableoid, oid, relnamespace::regnamespace::text, relname::text, '', '\M' from pg_class where oid >= 16384 and relkind <> 'i'
    union all select 'pg_proc'::regclass, function, relnamespace::regnamespace::text, relname::text, format('\m(%s)\s+"?', verbs), '\M' from writes join pg_class on oid = relation),
reached(object, function, origin, schema, name, prefix, suffix) as (
    select null::text, null::oid, format('%s.%s of %s', schema, name, extname), schema, name, prefix, suffix from lost join mentions using (classid, objid) where prefix = ''
    union select null, null, 'the setting app.settings.jwt_secret', 'public', 'current_setting', '', $$\s*\(\s*'app\.settings\.jwt_secret'(::text)?\s*\)$$
    union select t.object, t.function, origin, m.schema, m.name, m.prefix, m.suffix from reached r
        join texts t on case when strpos(lower(text), lower(name)) > 0 then text ~* format('%s(\m%s"?\s*\.\s*%s)"?%s%s', prefix, regexp_replace(btrim(schema, '"'), '\W', '.?', 'g'),
            case when schema in ('public', 'extensions') or strpos(path, schema) > 0 then '|(?<![.\w"])' end, regexp_replace(name, '\W', '.', 'g'), suffix) end
        left join mentions m on (classid, objid) = ('pg_proc'::regclass, t.function)),
failing as (select object, function, string_agg(distinct origin, ', ') as origins from reached where object is not null group by 1, 2),
-- Auth creates a user with an INSERT and several UPDATEs.
sign_ups as (
    select format('%s on %s', cause, relation::regclass) as name, origins from failing join writes using (function)
    where relation in (to_regclass('auth.users'), to_regclass('auth.identities')) and verbs ~ 'into|update'),
