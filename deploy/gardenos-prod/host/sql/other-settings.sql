-- Follows settings.sql. Prints a sentence with the settings that can affect an application, and are not moved. The values
-- of extensions and applications may be secret.
select 'these settings of the old server are not moved: ' || string_agg(distinct shown, '; ' order by shown)
    from server, lateral (select case when name ~ '^supautils\.' then 'supautils.*' when name ~ '\.' then name else name || ' = ' || value end collate "C") s(shown)
    where is_set and value is distinct from boot_val and name not in (select name from moved)
        and (name ~ '\.' or category ~ '^(Client Connection Defaults|Version and Platform Compatibility)')
        and name !~ '^(lc_messages|cron\.database_name)$|_preload_libraries$|^app\.settings\.jwt' and not (name ~ '^lc_' and value ~* '^en_US\.utf-?8$')
    having count(*) > 0;
