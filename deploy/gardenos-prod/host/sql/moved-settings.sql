-- Follows settings.sql. Prints the settings that the new server must have too, in the format of definitions.sql.
select jsonb_build_object('object', 'server', 'aspect', 'setting ' || name,
        'value', case when name = 'TimeZone' and value ~* '^(Etc/)?(UTC|GMT)$' then 'UTC' else value end)
    from moved order by name collate "C";
