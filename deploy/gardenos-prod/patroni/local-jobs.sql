-- Makes the jobs of pg_cron connect through the socket. Each job keeps the address that applied when it was scheduled:
-- on an old server, or with version 0.5.0, whose backups may be restored at any time.
select to_regclass('cron.job') is not null as has_jobs \gset
\if :has_jobs
update cron.job set nodename = '/var/run/postgresql', nodeport = 5432
    where nodename ~ '^(localhost$|127\.0\.0\.1$|::1$|/|$)' and (nodename, nodeport) <> ('/var/run/postgresql', 5432);
\endif
