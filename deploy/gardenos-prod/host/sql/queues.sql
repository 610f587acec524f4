-- Follows extension-tables.sql. Gives the restored queues the form that the image's pgmq expects.
\if :pgmq
select format('alter extension pgmq drop table %s', relation) from :queues where member \gexec
select format('alter extension pgmq drop sequence %s', sequence) from :queues where member_sequence \gexec
select format('alter table %s add column if not exists headers jsonb, add column if not exists last_read_at timestamptz', relation) from :queues \gexec
\endif
