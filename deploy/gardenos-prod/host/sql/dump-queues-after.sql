-- Follows extension-tables.sql. Prints the script for the end of the restore: the list of the queues, and what the
-- application has added to the tables that pg_dump omits.
\if :pgmq
select 'set client_encoding = UTF8;';
select format('insert into pgmq.meta select * from json_populate_record(null::pgmq.meta, %L) on conflict do nothing;', to_json(meta)) from pgmq.meta;
select statement || ';' from :queues, lateral (
        select 1, format('alter table %s add constraint %I %s', relation, conname, pg_get_constraintdef(oid)) from pg_constraint where conrelid = relation and contype in ('c', 'f', 'u', 'x')
        union all select 2, pg_get_indexdef(indexrelid) from pg_index where indrelid = relation and indexrelid not in (select conindid from pg_constraint where conrelid = relation)
        union all select 3, pg_get_triggerdef(oid) || format('; alter table %s %s trigger %I', relation,
                case tgenabled when 'D' then 'disable' when 'A' then 'enable always' when 'R' then 'enable replica' else 'enable' end, tgname)
            from pg_trigger where tgrelid = relation and not tgisinternal
        union all select 4, format('alter table %s enable row level security', relation) where relrowsecurity
        union all select 4, format('alter table %s force row level security', relation) where relforcerowsecurity
        union all select 4, format('alter table %s replica identity full', relation) where relreplident = 'f'
        union all select 4, format('grant %s on sequence %s to %s%s', privilege_type, sequence, case grantee when 0 then 'public' else grantee::regrole::text end,
                case when is_grantable then ' with grant option' end) from pg_class, aclexplode(relacl) where oid = sequence
        -- Some releases of pg_dump include these policies.
        union all select 5, format('drop policy if exists %1$I on %2$s; create policy %1$I on %2$s as %3$s for %4$s to %5$s%6$s%7$s', policyname, relation, permissive, cmd,
                (select string_agg(quote_ident(role), ', ') from unnest(roles) role), ' using (' || qual || ')', ' with check (' || with_check || ')')
            from pg_policies where schemaname = 'pgmq' and to_regclass(format('pgmq.%I', tablename)) = relation) statements(rank, statement)
    where member order by rank;
\endif
