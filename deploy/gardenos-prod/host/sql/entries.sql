-- Follows extensions.sql. Prints the entries of a dump that are not restored: their two OIDs, or else their names as
-- pg_restore lists them without the owner. The data of a table has no catalog's OID.
omitted as (select classid, objid from lost except select classid, objid from dependents where not may_omit)
select format('%s %s', classid, objid) from omitted
union all select format('0 %s', objid) from omitted where classid = 'pg_class'::regclass
-- These entries have no OIDs, and the dump has no entry that they depend on.
union all select format('USER MAPPING - USER MAPPING %s SERVER %s', usename, srvname) from pg_user_mappings where ('pg_user_mapping'::regclass, umid) in (table omitted)
union all select format('SEQUENCE SET %s %s', nspname, relname)
    from pg_class c join pg_namespace n on n.oid = relnamespace where relkind = 'S' and (c.tableoid, c.oid) in (table omitted)
union all select format('ACL %s COLUMN %I.%I', nspname, relname, attname)
    from pg_class c join pg_namespace n on n.oid = relnamespace join pg_attribute on attrelid = c.oid where attacl is not null and (c.tableoid, c.oid) in (table omitted)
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
