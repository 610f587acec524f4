-- For scripts/watch: prints each active job of pg_cron whose last run has failed, or that has failed three times in the
-- last hour. A single failure followed by a success, as in a switchover, needs nobody.
select to_regclass('cron.job_run_details') is not null as has_jobs \gset
\if :has_jobs
select format('job %s of %s: %s', concat_ws(' ', jobid, jobname), job.username, left(split_part(return_message, E'\n', 1), 200))
    from (select jobid, max(runid) filter (where status = 'failed') as runid, max(runid) as last_run,
                count(*) filter (where status = 'failed' and coalesce(end_time, start_time) > now() - interval '1 hour') as recent
            from cron.job_run_details where status in ('failed', 'succeeded') group by jobid) failures
        join cron.job_run_details using (jobid, runid) join cron.job using (jobid)
    where active and (runid = last_run or recent >= 3) order by jobid;
\endif
