-- PgBouncer's auth_query. Superusers and replication roles may not connect through the pooler.
CREATE SCHEMA IF NOT EXISTS pgbouncer AUTHORIZATION postgres;
SELECT to_regprocedure('pgbouncer.user_lookup(text)') IS NULL AS missing \gset
\if :missing
CREATE FUNCTION pgbouncer.user_lookup(wanted text, OUT username text, OUT password text)
    RETURNS record LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
    $$ SELECT rolname::text, rolpassword FROM pg_authid
       WHERE rolname = wanted AND rolcanlogin AND NOT rolsuper AND NOT rolreplication $$;
REVOKE ALL ON FUNCTION pgbouncer.user_lookup(text) FROM PUBLIC;
\endif
GRANT USAGE ON SCHEMA pgbouncer TO pgbouncer;
GRANT EXECUTE ON FUNCTION pgbouncer.user_lookup(text) TO pgbouncer;
