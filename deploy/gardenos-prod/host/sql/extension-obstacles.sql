-- Follows extension-tables.sql. Prints each reason why the data of an extension cannot be moved.
\if :pgmq
select format('%s: a dump omits the partitioned queue table %s. In the old database, run ALTER EXTENSION pgmq DROP TABLE %2$s%s',
        current_database(), relation, case when member_sequence then '; ALTER EXTENSION pgmq DROP SEQUENCE ' || sequence end)
    from :queues where member and relkind = 'p';
\endif
\if :vault
select format('%s: the secrets of the vault %s need pgsodium. Update the old Supabase until its vault has version 0.3, or omit the secrets with --leave-out supabase_vault',
        current_database(), extversion)
    from pg_extension where extname = 'supabase_vault' and extversion ~ '^0\.[0-2]\.';
\endif
