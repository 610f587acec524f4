-- Follows extension-tables.sql. Prints the script that creates and fills the queues that pg_dump omits. They are members
-- of the extension, as in the old database, until queues.sql has run.
\if :pgmq
select 'set client_encoding = UTF8;';
select format('select pgmq.%s(%L);', case when bool_or(relpersistence = 'u') then 'create_unlogged' else 'create' end, queue_name)
    from :queues where member group by queue_name;
-- The dump, or else dump-queues-after.sql, has the old database's own.
select $$delete from pgmq.meta; select format('drop index %s', indexrelid::regclass) from pg_index join pg_class c on c.oid = indrelid
    where relnamespace = 'pgmq'::regnamespace and relname ~ '^[qa]_' and not indisprimary \gexec$$;
select format('drop table if exists %s;', relation) from :queues where not member;
select format('alter extension pgmq add table %1$s; alter table %1$s owner to %2$s;', relation, relowner::regrole)
    || case when member_sequence then format('alter extension pgmq add sequence %s;', sequence) else '' end from :queues where member;
select format('select %L', format('copy %s (%s) from stdin;', relation, columns)), format('copy %s (%s) to stdout', relation, columns), $$select '\.'$$
    from :queues, lateral (select string_agg(quote_ident(attname), ', ') as columns from pg_attribute where attrelid = relation and attnum > 0 and not attisdropped) a
    where member \gexec
select format($$select format('select setval(%%L, %%s, %%L);', %L, last_value, is_called) from %1$s$$, sequence) from :queues where member and sequence is not null \gexec
\endif
