-- Sets the variable `jobs` to the table of pg_cron's jobs, or to a substitute without any.
select coalesce(to_regclass('cron.job')::text, '(select 0 as jobid, null::text as command)') as jobs \gset
