-- Follows extensions.sql. Prints the definitions of one database as lines of JSON: the class Fact of compare.py.
-- Objects that initdb has created have OIDs below 16384.
catalog(classid, objid, subid, parent, owner, acl, acl_kind, value, expression) as (
    select tableoid, oid, 0, 0::oid, nspowner, nspacl, 'n', '', '' from pg_namespace where nspname !~ '^pg_' and nspname <> 'information_schema'
    union all select tableoid, oid, 0, 0, datdba, datacl, 'd', '', '' from pg_database where datname = current_database()
    union all select tableoid, oid, 0, 0, null, null, null, 'schema ' || extnamespace::regnamespace, '' from pg_extension
    union all select c.tableoid, oid, 0, 0, relowner, relacl, case relkind when 'S' then 's' else 'r' end,
            format('persistence %s, row security %s, forced %s, replica identity %s, options %s, inherits %s', relpersistence, relrowsecurity,
                relforcerowsecurity, relreplident, array(select unnest(reloptions) order by 1),
                array(select inhparent::regclass from pg_inherits where inhrelid = oid order by inhseqno))
                || coalesce((select ' ' || (seqtypid::regtype, seqstart, seqincrement, seqmin, seqmax, seqcache, seqcycle)::text from pg_sequence where seqrelid = oid), ''),
            concat(case when relkind in ('v', 'm') and oid >= 16384 then pg_get_viewdef(oid) end, pg_get_partkeydef(oid), pg_get_expr(relpartbound, oid))
        from pg_class c where relkind in ('r', 'p', 'v', 'm', 'S', 'f') and (oid >= 16384 or relnamespace = 'pg_catalog'::regnamespace)
    union all select c.tableoid, attrelid, attnum, attrelid, relowner, attacl, 'c',
            format('%s, not null %s, identity %L, generated %L, collation %L', format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated,
                (select collname from pg_collation where oid = attcollation)), pg_get_expr(adbin, adrelid)
        from pg_attribute join pg_class c on c.oid = attrelid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
        where attrelid >= 16384 and attnum > 0 and not attisdropped and relkind in ('r', 'p', 'v', 'm', 'f', 'c')
            and (c.tableoid, c.oid) not in (select classid, objid from members) and reltype not in (select objid from members where classid = 'pg_type'::regclass)
    union all select 'pg_class'::regclass, indexrelid, 0, indrelid, null, null, null, '', pg_get_indexdef(indexrelid) from pg_index where indrelid >= 16384 and indisvalid
    union all select tableoid, oid, 0, coalesce(nullif(conrelid, 0), contypid), null, null, null, '', pg_get_constraintdef(oid) from pg_constraint where oid >= 16384 and contype <> 'n' and conparentid = 0
    union all select tableoid, oid, 0, tgrelid, null, null, null, 'enabled ' || tgenabled::text, pg_get_triggerdef(oid)
        from pg_trigger t where not tgisinternal and coalesce(to_jsonb(t) ->> 'tgparentid', '0') = '0'
    union all select tableoid, oid, 0, ev_class, null, null, null, 'enabled ' || ev_enabled::text, pg_get_ruledef(oid) from pg_rewrite where oid >= 16384 and ev_type <> '1'
    union all select tableoid, oid, 0, polrelid, null, null, null,
            format('command %s, permissive %s, roles %s', polcmd, polpermissive, array(select unnest(polroles)::regrole::text collate "C" order by 1)),
            format('using %s check %s', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) from pg_policy
    union all select tableoid, oid, 0, 0, proowner, proacl, 'f',
            format('returns %s, language %s, definer %s, strict %s, volatility %s, parallel %s, settings %s, body %s', pg_get_function_result(oid),
                (select lanname from pg_language where oid = prolang), prosecdef, proisstrict, provolatile, proparallel, md5(proconfig::text), md5(prosrc)),
            case when prosrc = '' then pg_get_functiondef(oid) else pg_get_function_arguments(oid) end
        from pg_proc where oid >= 16384 or pronamespace = 'pg_catalog'::regnamespace
    union all select tableoid, oid, 0, 0, typowner, typacl, 'T', format('kind %s, base %s, not null %s, labels %s', typtype, format_type(typbasetype, typtypmod), typnotnull,
            array(select enumlabel from pg_enum where enumtypid = t.oid order by enumsortorder)), pg_get_expr(typdefaultbin, 0) from pg_type t where oid >= 16384
    union all select tableoid, oid, 0, 0, evtowner, null, null, (evtevent, evtfoid::regproc, evtenabled, evttags)::text, '' from pg_event_trigger
    union all select tableoid, oid, 0, 0, pubowner, null, null, format('all tables %s, insert %s, update %s, delete %s, truncate %s, via root %s', puballtables,
            pubinsert, pubupdate, pubdelete, pubtruncate, coalesce(to_jsonb(p) ->> 'pubviaroot', 'false')), '' from pg_publication p
    union all select tableoid, oid, 0, 0, defaclrole, defaclacl, 'c', '', '' from pg_default_acl
    union all select tableoid, oid, 0, 0, srvowner, srvacl, 'S', md5(array(select unnest(srvoptions) order by 1)::text), '' from pg_foreign_server
    union all select tableoid, oid, 0, 0, null, null, null, md5(array(select unnest(umoptions) order by 1)::text), '' from pg_user_mapping
    -- Of rarer objects, only the names are compared.
    union all select tableoid, oid, 0, 0, null, null, null, '', '' from (
        select tableoid, oid from pg_operator union all select tableoid, oid from pg_opclass union all select tableoid, oid from pg_cast
        union all select tableoid, oid from pg_collation where collnamespace <> 'pg_catalog'::regnamespace
        union all select tableoid, oid from pg_ts_config union all select tableoid, oid from pg_ts_dict
        union all select tableoid, oid from pg_statistic_ext union all select tableoid, oid from pg_foreign_data_wrapper) rare where oid >= 16384),
objects as (
    select c.*, type, identity, type || ' ' || identity as object,
        coalesce(m.extname, p.extname, case when c.objid < 16384 and schema = 'pg_catalog' then 'PostgreSQL' end) as part_of,
        coalesce(l.extname, (select extname from gone where type = 'extension' and gone.oid = c.objid)) as needs
    from catalog c cross join pg_identify_object(classid, objid, subid)
        left join members m on (m.classid, m.objid) = (c.classid, c.objid)
        left join members p on (p.classid, p.objid) = (case type when 'domain constraint' then 'pg_type' else 'pg_class' end::regclass, parent)
        left join (select classid, objid, min(extname) as extname from lost group by 1, 2) l on (l.classid, l.objid) = (c.classid, c.objid)
    where coalesce(schema, '') !~ '^pg_(toast|temp)' and parent not in (select oid from pg_class where relpersistence = 't')
        -- PostgreSQL derives array types, row types and the functions of ranges from other objects.
        and (type not in ('type', 'function', 'cast') or (c.classid, c.objid) not in (select classid, objid from pg_depend where deptype = 'i'))),
privileges as (
    select object, type, identity, part_of, needs, grantee, case grantee when 0 then 'public' else grantee::regrole::text end as role,
        coalesce(string_agg(distinct privilege, ',' order by privilege) filter (where present), '') as now,
        coalesce(string_agg(distinct privilege, ',' order by privilege) filter (where not present), '') as initial
    from objects o left join pg_init_privs i on (classoid, objoid, objsubid) = (classid, objid, subid),
        lateral (values (true, acl), (false, initprivs)) lists(present, list),
        aclexplode(nullif(coalesce(list, acldefault(acl_kind::"char", owner)), '{}')),
        concat(privilege_type, case when is_grantable then '*' end) privilege
    -- An extension belongs to the superuser who has created it, and both of these roles are superusers in the stack.
    where acl_kind is not null and grantee <> owner and (part_of is null or grantee::regrole::text not in ('postgres', 'supabase_admin'))
    group by 1, 2, 3, 4, 5, 6),
facts(object, aspect, value, expression, part_of, needs, target) as (
    select object, '', case when part_of is null then value end, case when part_of is null then expression end, part_of, needs, null from objects
    union all select object, 'owner', owner::regrole::text, null, null, needs, null from objects where owner is not null and part_of is null and subid = 0
    union all select object, 'comment', md5(description), null, null, needs, null
        from objects join pg_description on (classoid, objoid, objsubid) = (classid, objid, subid) where part_of is null and type <> 'extension' and object <> 'schema public'
    -- What an extension itself grants to PostgreSQL's predefined roles depends on its version.
    union all select object, 'privileges of ' || role, now, null, part_of, needs,
            case when type in ('function', 'procedure', 'aggregate') then 'routine' when type in ('schema', 'sequence', 'type') then type when type = 'server' then 'foreign server' else 'table' end || ' ' || identity
        from privileges where case when part_of is not null and grantee < 16384 then now <> initial else now <> '' end
    -- A dump omits the row-level security of an extension's tables, so the expression is the SQL that restores it. Queues have their own script.
    union all select object, aspect, null, statement, part_of, needs, null from objects join pg_class c on (c.tableoid, c.oid) = (classid, objid), lateral (
            select 'row security', format('alter table %s enable row level security', identity) where relrowsecurity
            union all select 'row security of the owner', format('alter table %s force row level security', identity) where relforcerowsecurity
            union all select 'row security policy ' || quote_ident(policyname), format('drop policy if exists %1$I on %2$s; create policy %1$I on %2$s as %3$s for %4$s to %5$s%6$s%7$s',
                    policyname, identity, permissive, cmd, (select string_agg(quote_ident(role), ', ' order by role) from unnest(roles) role),
                    ' using (' || qual || ')', ' with check (' || with_check || ')')
                from pg_policies where (schemaname::text, tablename) = ((select nspname::text from pg_namespace where oid = relnamespace), relname)) statements(aspect, statement)
        where type = 'table' and part_of not in ('PostgreSQL', 'pgmq')
    union all select 'extension ' || quote_ident(extname), 'version', extversion, null, null, (select extname from gone where oid = e.oid), null from pg_extension e
    union all select 'publication ' || quote_ident(pubname), format('table %I.%I', schemaname, tablename),
            (select nullif(jsonb_array_length(to_jsonb(t) -> 'attnames'), 0) || ' columns' from pg_publication_rel r join pg_publication p on p.oid = prpubid
                where p.pubname = t.pubname and prrelid = relation and to_jsonb(r) ->> 'prattrs' is not null),
            to_jsonb(t) ->> 'rowfilter', (select extname from members where (classid, objid) = ('pg_class'::regclass, relation)), null, null
        from pg_publication_tables t, to_regclass(format('%I.%I', schemaname, tablename)) relation
    union all select 'database ' || quote_ident(datname), 'locale', concat_ws(' ', pg_encoding_to_char(encoding), datcollate, datctype,
            'ICU ' || coalesce(to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale')), null, null, null, null from pg_database d where datname = current_database()
    union all select case setrole when 0 then 'database ' || quote_ident(datname) else 'role ' || setrole::regrole end,
            'setting ' || split_part(setting, '=', 1), md5(translate(setting, ' "', '')), null, null, null, null
        from pg_db_role_setting join pg_database d on d.oid = setdatabase, unnest(setconfig) setting where datname = current_database()
    union all select 'subscription ' || subname, '', null, null, null, null, null from pg_subscription join pg_database d on d.oid = subdbid where datname = current_database()
    union all select 'replication slot ' || slot_name, '', null, null, null, null, null from pg_replication_slots where database = current_database() and not temporary)
select jsonb_strip_nulls(to_jsonb(facts) || jsonb_build_object('database', current_database())) from facts order by object collate "C", aspect collate "C";
