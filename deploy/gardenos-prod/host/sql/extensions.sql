-- The beginning of the queries that must know what --leave-out omits. The variable leave_out has those extensions.
with recursive
gone as (select oid, extname from pg_extension where extname = any (string_to_array(:'leave_out', ','))),
members as (
    select classid, objid, extname::text from pg_depend join pg_extension e on e.oid = refobjid
    where refclassid = 'pg_extension'::regclass and deptype = 'e'),
-- An object needs what it refers to, and its internal parts, as a view needs its rule. A table outlives its columns.
edges(classid, objid, refclassid, refobjid) as (
    select classid, objid, refclassid, refobjid from pg_depend where objsubid = 0 or objid not in (select oid from pg_class where relkind in ('r', 'p'))
    union all select refclassid, refobjid, classid, objid from pg_depend where deptype = 'i' and (objsubid, refobjsubid) = (0, 0)),
-- What DROP EXTENSION with CASCADE would remove, except the columns of tables.
lost(classid, objid, extname) as (
    select 'pg_extension'::regclass::oid, oid, extname::text from gone
    union select e.classid, e.objid, extname from lost join edges e on (refclassid, refobjid) = (lost.classid, lost.objid)),
-- Those that are not a part of another. An object is omitted only if it is known neither to hold nor to protect data.
-- A foreign key has nothing to protect without the table that it refers to.
dependents as (
    select classid, objid, type, identity, string_agg(distinct extname, ', ') as extnames,
        type in ('view', 'materialized view', 'foreign table', 'function', 'procedure', 'aggregate', 'type', 'cast', 'collation', 'statistics object',
                'foreign-data wrapper', 'server', 'user mapping') or type ~ '^(operator|text search)'
            or type = 'index' and objid in (select indexrelid from pg_index where not indisunique)
            or type = 'table constraint' and objid in (select oid from pg_constraint where contype = 'f') as may_omit
    from (
        select classid, objid, 0 as objsubid, extname from lost
            where (classid, objid) not in (select d.classid, d.objid from pg_depend d join lost l on (refclassid, refobjid) = (l.classid, l.objid)
                where deptype not in ('n', 'x') and objsubid = 0)
        union select d.classid, d.objid, objsubid, extname from pg_depend d join lost l on (refclassid, refobjid) = (l.classid, l.objid)
            where objsubid > 0 and (d.classid, d.objid) not in (select classid, objid from lost)) own,
        pg_identify_object(classid, objid, objsubid)
    where (classid, objid) not in (select 'pg_extension'::regclass, oid from gone) and coalesce(schema, '') !~ '^pg_temp'
    group by 1, 2, 3, 4),
