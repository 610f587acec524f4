-- Schemas, extensions and privileges that Supabase's services expect. Auth, Storage and Realtime create and migrate
-- their own tables. This file also runs after an old database has been restored, and then adds only what is missing.
-- The variable old_roles lists the roles of the old server: they keep exactly their privileges on the old schemas.
\connect :"database"
\if :{?old_roles}
\else
\set old_roles ''
\endif
SELECT array(SELECT nspname FROM pg_namespace) AS old_schemas, string_to_array(:'old_roles', ',') AS old_roles \gset

CREATE SCHEMA IF NOT EXISTS extensions;
CREATE SCHEMA IF NOT EXISTS auth AUTHORIZATION supabase_auth_admin;
CREATE SCHEMA IF NOT EXISTS storage AUTHORIZATION supabase_storage_admin;
CREATE SCHEMA IF NOT EXISTS _realtime AUTHORIZATION supabase_admin;
CREATE SCHEMA IF NOT EXISTS realtime AUTHORIZATION supabase_admin;
CREATE SCHEMA IF NOT EXISTS supabase_functions AUTHORIZATION supabase_admin;
CREATE SCHEMA IF NOT EXISTS graphql_public AUTHORIZATION supabase_admin;
SELECT format('GRANT %s ON SCHEMA %I TO %I', privilege, schema, role) FROM (VALUES
        ('USAGE', '{public,extensions,auth,storage,realtime,supabase_functions,graphql_public}', '{anon,authenticated,service_role,postgres}'),
        ('USAGE', '{auth,storage}', '{dashboard_user}'),
        ('ALL', '{public}', '{postgres}'),
        ('ALL', '{auth}', '{supabase_auth_admin}'),
        ('ALL', '{storage}', '{supabase_storage_admin}'),
        ('ALL', '{realtime}', '{supabase_realtime_admin}'),
        ('ALL', '{supabase_functions}', '{supabase_functions_admin}')
    ) grants(privilege, schemas, roles), unnest(schemas::text[]) schema, unnest(roles::text[]) role
    WHERE NOT (schema = ANY (:'old_schemas') AND role = ANY (:'old_roles')) \gexec
GRANT CREATE ON DATABASE :"database" TO supabase_auth_admin, supabase_storage_admin;

CREATE EXTENSION IF NOT EXISTS "uuid-ossp" SCHEMA extensions;
CREATE EXTENSION IF NOT EXISTS pgcrypto SCHEMA extensions;
CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA extensions;
-- With these two, the agent loads the leader's cache on its successor before a switchover.
CREATE EXTENSION IF NOT EXISTS pg_buffercache SCHEMA extensions;
CREATE EXTENSION IF NOT EXISTS pg_prewarm SCHEMA extensions;
SELECT format('ALTER DATABASE %I SET search_path = "$user", public, extensions', datname) FROM pg_database d
    WHERE datname = current_database() AND NOT EXISTS (
        SELECT FROM pg_db_role_setting, unnest(setconfig) setting WHERE (setdatabase, setrole) = (d.oid, 0) AND setting LIKE 'search_path=%') \gexec

-- Row-level security policies call these functions. Auth replaces them, so it must own them. PostgREST sets all claims
-- as JSON; other backends set single claims.
SELECT format($create$CREATE FUNCTION auth.%1$I() RETURNS %3$s LANGUAGE sql STABLE AS $$
    SELECT coalesce(nullif(current_setting('request.jwt.claim.%2$s', true), ''), nullif(current_setting('request.jwt.claims', true), '')::jsonb ->> %2$L)::%3$s
$$$create$, name, claim, type), format('ALTER FUNCTION auth.%I() OWNER TO supabase_auth_admin', name)
    FROM (VALUES ('uid', 'sub', 'uuid'), ('role', 'role', 'text'), ('email', 'email', 'text')) functions(name, claim, type)
    WHERE to_regprocedure(format('auth.%I()', name)) IS NULL \gexec

-- Users add the tables whose changes Realtime should publish.
SELECT 'CREATE PUBLICATION supabase_realtime' WHERE NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'supabase_realtime') \gexec

-- /graphql/v1 calls this function. pg_graphql is not packaged, so clients get an error that says so.
SELECT to_regprocedure('graphql_public.graphql(text, text, jsonb, jsonb)') IS NULL AS missing \gset
\if :missing
CREATE FUNCTION graphql_public.graphql("operationName" text DEFAULT NULL, query text DEFAULT NULL, variables jsonb DEFAULT NULL, extensions jsonb DEFAULT NULL)
    RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT '{"errors": [{"message": "this database does not have the extension pg_graphql"}]}'::jsonb
$$;
\endif

-- The key of anon is public, so the API's users get only the tables that the owner grants to anon or authenticated.
SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %I IN SCHEMA public GRANT ALL ON %s TO %I', creator, kind, role)
    FROM unnest('{postgres,supabase_admin}'::text[]) creator, unnest('{TABLES,SEQUENCES,FUNCTIONS}'::text[]) kind,
        unnest('{postgres,service_role}'::text[]) role
    WHERE role <> creator AND role <> ALL (:'old_roles') \gexec

-- Notify PostgREST of schema changes.
SELECT NOT EXISTS (SELECT FROM pg_proc WHERE proname IN ('pgrst_ddl_watch', 'pgrst_drop_watch')) AS missing \gset
\if :missing
CREATE FUNCTION extensions.pgrst_ddl_watch() RETURNS event_trigger LANGUAGE plpgsql AS $$
DECLARE
    command record;
BEGIN
    FOR command IN SELECT command_tag, schema_name FROM pg_event_trigger_ddl_commands() LOOP
        IF command.schema_name IS DISTINCT FROM 'pg_temp' THEN
            NOTIFY pgrst, 'reload schema';
            RETURN;
        END IF;
    END LOOP;
END
$$;
CREATE FUNCTION extensions.pgrst_drop_watch() RETURNS event_trigger LANGUAGE plpgsql AS $$
DECLARE
    dropped record;
BEGIN
    FOR dropped IN SELECT is_temporary FROM pg_event_trigger_dropped_objects() LOOP
        IF NOT dropped.is_temporary THEN
            NOTIFY pgrst, 'reload schema';
            RETURN;
        END IF;
    END LOOP;
END
$$;
CREATE EVENT TRIGGER pgrst_ddl_watch ON ddl_command_end EXECUTE FUNCTION extensions.pgrst_ddl_watch();
CREATE EVENT TRIGGER pgrst_drop_watch ON sql_drop EXECUTE FUNCTION extensions.pgrst_drop_watch();
\endif
