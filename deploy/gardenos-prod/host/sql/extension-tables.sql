-- Sets the variables pgmq and vault to whether this database has that extension, and it is not in leave_out. `queues` is
-- a subquery for the tables of pgmq's queues and archives. Before version 1.7, these are members of the extension.
select coalesce(bool_or(extname = 'pgmq'), false) as pgmq, coalesce(bool_or(extname = 'supabase_vault'), false) as vault,
    $$(select c.oid::regclass as relation, queue_name, relkind, relpersistence, relowner, relrowsecurity, relforcerowsecurity, relreplident, sequence,
            exists (select from pg_depend where (classid, objid, deptype) = (c.tableoid, c.oid, 'e')) as member,
            exists (select from pg_depend where (classid, objid, deptype) = (c.tableoid, sequence::oid, 'e')) as member_sequence
        from pgmq.meta, unnest('{q_,a_}'::text[]) prefix, pg_class c, lateral (select attrelid from pg_attribute where (attrelid, attname) = (c.oid, 'msg_id') offset 0) a,
            to_regclass(pg_get_serial_sequence(attrelid::regclass::text, 'msg_id')) sequence
        where relnamespace = 'pgmq'::regnamespace and relname = lower(prefix || queue_name) order by relname) queues$$ as queues
    from pg_extension where extname <> all (string_to_array(:'leave_out', ',')) \gset
