-- Prints the number of rows and a checksum for each table, and the position of each sequence, in the format of
-- definitions.sql. The tables of extensions are not read: pg_cron's, for example, are filled only at the cutover.
-- If the variable `before` has a transaction's number, rows that were written since count only for `total`.
\if :{?before}
\set earlier ' filter (where xmin::text::bigint < ' :before ')'
\else
\set earlier ''
\endif
with relations as (
    select c.oid, c.oid::regclass::text as name, relkind,
        -- A restore computes generated columns again, so each gets its own checksum.
        (select coalesce(string_agg(quote_ident(attname), ', ' order by attnum) filter (where attgenerated = ''), 'null')
            from pg_attribute where attrelid = c.oid and attnum > 0 and not attisdropped) as plain
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind in ('r', 'S') and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema'
        and not exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')),
checksums(name, object, aspect, columns) as (
    select name, 'table ' || name, 'rows', plain from relations where relkind = 'r'
    union all select name, format('table column %s.%I', name, attname), 'values', format('%s, %I', plain, attname)
        from relations join pg_attribute on attrelid = oid where attgenerated <> '' and not attisdropped),
queries(object, fields, name) as (
    select object, format($$%L, 'total', count(*), 'value', count(*)%2$s || ' with checksum '
            || coalesce(sum(('x' || substr(md5(row(%3$s)::text), 1, 16))::bit(64)::bigint::numeric)%2$s, 0)$$, aspect, :'earlier', columns), name from checksums
    union all select 'sequence ' || name, $$'position', 'value', last_value || ' ' || is_called$$, name from relations where relkind = 'S')
select format($$select jsonb_build_object('database', current_database(), 'object', %L, 'aspect', %s) from only %s$$, object, fields, name)
    from queries order by object collate "C"
\gexec
-- A restore fills the holes of sparse large objects with zeros.
select jsonb_build_object('database', current_database(), 'object', 'large objects', 'aspect', 'content',
        'value', (select count(*) from pg_largeobject_metadata) || ' with checksum '
            || coalesce(sum(('x' || substr(md5((loid, pageno, content)::text), 1, 16))::bit(64)::bigint::numeric), 0))
    from pg_largeobject, btrim(data, '\x00'::bytea) content where content <> '';
