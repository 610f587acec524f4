-- If the image has pg_net or the vault, adds the event trigger that completes their CREATE EXTENSION.
select current_setting('shared_preload_libraries') ~ '\m(pg_net|supabase_vault)\M'
    and not exists (select from pg_event_trigger where evtname = 'gardenos_complete_extension') as missing \gset
\if :missing
begin;
create function extensions.gardenos_complete_extension() returns event_trigger language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    created name[] := array(select extname from pg_event_trigger_ddl_commands() c join pg_extension e on (e.tableoid, e.oid) = (c.classid, c.objid));
begin
    -- A switchover would drop the requests that are not sent yet, and reuse their numbers.
    if 'pg_net' = any (created) then
        alter table net.http_request_queue set logged, replica identity full;
        alter table net._http_response set logged, replica identity full;
    end if;
    -- As on Supabase, the service key can manage secrets.
    if 'supabase_vault' = any (created) then
        grant usage on schema vault to service_role;
        grant select, delete on vault.secrets, vault.decrypted_secrets to service_role;
        grant execute on function vault.create_secret, vault.update_secret, vault._crypto_aead_det_decrypt to service_role;
    end if;
end
$$;
create event trigger gardenos_complete_extension on ddl_command_end when tag in ('CREATE EXTENSION')
    execute function extensions.gardenos_complete_extension();
commit;
\endif
