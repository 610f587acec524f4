-- The beginning of entries.sql, changes.sql and definitions.sql. The variable leave_out has the omitted extensions.
with recursive
gone as (select oid, extname from pg_extension where extname = any (string_to_array(:'leave_out', ','))),
members as (
    select classid, objid, extname::text from pg_depend join pg_extension e on e.oid = refobjid
    where refclassid = 'pg_extension'::regclass and deptype = 'e'),
-- The members of omitted extensions, the views, foreign data and foreign keys that need them, and the default privileges in their schemas.
lost as (
    select * from members where extname in (select extname from gone)
    union
    select case when ev_class is null then d.classid else 'pg_class'::regclass::oid end, coalesce(ev_class, d.objid), extname
    from lost join pg_depend d on (refclassid, refobjid) = (lost.classid, lost.objid)
        left join pg_rewrite r on d.classid = 'pg_rewrite'::regclass and r.oid = d.objid and ev_type = '1'
    where ev_class is not null or d.classid in ('pg_default_acl'::regclass, 'pg_foreign_data_wrapper'::regclass)
        or d.refclassid in ('pg_foreign_data_wrapper'::regclass, 'pg_foreign_server'::regclass)
        or (d.classid, d.objid) in (select tableoid, oid from pg_constraint
            where contype = 'f' and conparentid = 0 and ('pg_class'::regclass, conrelid) not in (select classid, objid from members))),
