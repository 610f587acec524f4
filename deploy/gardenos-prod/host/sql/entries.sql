-- Follows extensions.sql. Prints the entries of a dump that are not restored, as pg_restore lists them without the owner.
dependents as (select classid, objid from lost except select classid, objid from members),
relations as (
    select case relkind when 'v' then 'VIEW' else 'FOREIGN TABLE' end as kind, nspname, relname
    from pg_class c join pg_namespace n on n.oid = relnamespace where relkind in ('v', 'f') and (c.tableoid, c.oid) in (table dependents))
select unnest(array['EXTENSION - ' || extname, 'COMMENT - EXTENSION ' || quote_ident(extname)]) from gone
union all select format(entry, nspname, relname) from relations, unnest(array[kind || ' %s %s', 'COMMENT %s ' || kind || ' %I', 'ACL %s TABLE %I']) entry
union all select unnest(array[format('FK CONSTRAINT %s %s %s', nspname, relname, conname), format('COMMENT %s CONSTRAINT %I ON %I', nspname, conname, relname)])
    from pg_constraint k join pg_class c on c.oid = conrelid join pg_namespace n on n.oid = relnamespace where (k.tableoid, k.oid) in (table dependents)
union all select format(entry, fdwname) from pg_foreign_data_wrapper w,
    unnest(array['FOREIGN DATA WRAPPER - %s', 'COMMENT - FOREIGN DATA WRAPPER %I', 'ACL - FOREIGN DATA WRAPPER %I']) entry where (w.tableoid, w.oid) in (table dependents)
union all select format(entry, srvname) from pg_foreign_server s,
    unnest(array['SERVER - %s', 'COMMENT - SERVER %I', 'ACL - FOREIGN SERVER %I']) entry where (s.tableoid, s.oid) in (table dependents)
union all select format('USER MAPPING - USER MAPPING %s SERVER %s', usename, srvname) from pg_user_mappings where ('pg_user_mapping'::regclass, umid) in (table dependents)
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
