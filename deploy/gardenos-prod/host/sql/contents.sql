-- Prints the number of rows and a checksum for each table, and the position of each sequence, in the format of
-- definitions.sql. The tables of extensions are not read: pg_cron's, for example, are filled only at the cutover.
select format($$select jsonb_build_object('database', current_database(), 'object', %L, 'aspect', %s) from only %s t$$,
        case relkind when 'S' then 'sequence ' else 'table ' end || c.oid::regclass,
        case relkind when 'S' then $$'position', 'value', last_value || ' ' || is_called$$
            else $$'rows', 'value', count(*) || ' with checksum ' || coalesce(sum(('x' || substr(md5(row(t.*)::text), 1, 16))::bit(64)::bigint::numeric), 0)$$ end,
        c.oid::regclass)
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind in ('r', 'S') and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema'
        and not exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')
    order by nspname, relname
\gexec
-- A restore computes generated columns again, so their tables get a second checksum without them.
select format($$select jsonb_build_object('database', current_database(), 'object', %L, 'aspect', 'plain columns',
            'value', coalesce(sum(('x' || substr(md5(row(%s)::text), 1, 16))::bit(64)::bigint::numeric), 0)::text) from only %s$$,
        'table ' || c.oid::regclass, string_agg(quote_ident(attname), ', ' order by attnum) filter (where attgenerated = ''), c.oid::regclass)
    from pg_class c join pg_attribute on attrelid = c.oid
    where relkind = 'r' and relpersistence <> 't' and attnum > 0 and not attisdropped
        and not exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')
    group by c.oid having bool_or(attgenerated <> '') order by 1
\gexec
-- A restore fills the holes of sparse large objects with zeros.
select jsonb_build_object('database', current_database(), 'object', 'large objects', 'aspect', 'content',
        'value', (select count(*) from pg_largeobject_metadata) || ' with checksum '
            || coalesce(sum(('x' || substr(md5((loid, pageno, content)::text), 1, 16))::bit(64)::bigint::numeric), 0))
    from pg_largeobject, btrim(data, '\x00'::bytea) content where content <> '';
