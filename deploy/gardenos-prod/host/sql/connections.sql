-- Opens or closes all databases in the variable `names`, or none.
begin read write;
set local synchronous_commit = local;
select format('alter database %I allow_connections %s', datname, :'allow') from pg_database where datname = any (string_to_array(:'names', E'\n')) \gexec
commit;
