-- Removes what ../../postgres/schemas.sql and pooler.sql have created, so that a restore finds an empty database and
-- the old definitions win. Both files run again afterwards, and add only what is missing.
drop event trigger if exists pgrst_ddl_watch;
drop event trigger if exists pgrst_drop_watch;
drop publication if exists supabase_realtime;
drop schema if exists extensions, auth, storage, _realtime, realtime, supabase_functions, graphql_public, pgbouncer cascade;
revoke all on schema public from postgres, anon, authenticated, service_role;
select format('alter default privileges for role postgres, supabase_admin in schema public revoke all on %s from postgres, anon, authenticated, service_role', kind)
    from unnest(array['tables', 'sequences', 'functions']) kind \gexec
revoke all on database :"DBNAME" from supabase_auth_admin, supabase_storage_admin;
alter database :"DBNAME" reset search_path;
