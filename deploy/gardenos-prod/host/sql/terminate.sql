-- Terminates the sessions of the databases in the variable `names`, except those of lock.sql, and prints two counts.
-- A session that was admitted just before is not yet in pg_stat_activity, but holds a lock on its database until it is.
select count(pg_terminate_backend(pid)) from pg_locks join pg_database d on (classid, objid) = (d.tableoid, d.oid)
    where locktype = 'object' and datname = any (string_to_array(:'names', E'\n'));
select count(pg_terminate_backend(pid)) from pg_stat_activity
    where datname = any (string_to_array(:'names', E'\n')) and application_name <> 'gardenos-hold';
