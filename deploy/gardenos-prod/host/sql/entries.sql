-- Follows extensions.sql. Prints the entries of a dump that are not restored, as pg_restore lists them without the owner.
views as (
    select c.oid, nspname, relname from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind = 'v' and (c.tableoid, c.oid) in (select classid, objid from lost except select classid, objid from members))
select unnest(array['EXTENSION - ' || extname, 'COMMENT - EXTENSION ' || quote_ident(extname)]) from gone
union all select format(entry, nspname, relname) from views, unnest(array['VIEW %s %s', 'COMMENT %s VIEW %I', 'ACL %s TABLE %I']) entry
union all select format('%s %s COLUMN %I.%I', entry, nspname, relname, attname)
    from pg_class c join pg_namespace n on n.oid = relnamespace join pg_attribute on attrelid = c.oid, unnest(array['COMMENT', 'ACL']) entry
    where (c.tableoid, c.oid) in (select classid, objid from lost)
union all select format('%s %s %s', entry, nspname, relname)
    from pg_class c join pg_namespace n on n.oid = relnamespace, unnest(array['TABLE DATA', 'SEQUENCE SET']) entry
    where (c.tableoid, c.oid) in (select classid, objid from lost)
union all select format('DEFAULT ACL %s DEFAULT PRIVILEGES FOR %s', nspname, kind)
    from pg_namespace n, unnest(array['TABLES', 'SEQUENCES', 'FUNCTIONS', 'TYPES']) kind
    where (n.tableoid, n.oid) in (select classid, objid from lost)
-- Another version of an extension or of PostgreSQL has other members. `compare.py repairs` restores the privileges on
-- those that still exist.
union all select format('ACL %s %s %I(%s)', nspname, case prokind when 'p' then 'PROCEDURE' else 'FUNCTION' end, proname, pg_get_function_identity_arguments(p.oid))
    from pg_proc p join pg_namespace n on n.oid = pronamespace
    where (p.tableoid, p.oid) in (select classid, objid from members) or p.oid < 16384 and proacl is not null
union all select format('ACL %s %s %I', nspname, case relkind when 'S' then 'SEQUENCE' else 'TABLE' end, relname)
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where (c.tableoid, c.oid) in (select classid, objid from members) or nspname = 'pg_catalog'
union all select format('ACL %s TYPE %I', nspname, typname)
    from pg_type t join pg_namespace n on n.oid = typnamespace where (t.tableoid, t.oid) in (select classid, objid from members)
union all select format('ACL - SCHEMA %I', nspname) from pg_namespace n where (n.tableoid, n.oid) in (select classid, objid from members);
