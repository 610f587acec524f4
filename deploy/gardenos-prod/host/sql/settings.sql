-- The beginning of moved-settings.sql and other-settings.sql: the server's settings for a session whose role and
-- database have none of their own.
-- The categories are translated.
set lc_messages = 'C';
with sources(rank, name, value) as (
    select 1, split_part(setting, '=', 1), substr(setting, strpos(setting, '=') + 1)
        from pg_db_role_setting, unnest(setconfig) setting where (setdatabase, setrole) = (0, 0)
    union all select 2, name, setting from pg_settings where source in ('default', 'environment variable', 'configuration file', 'command line')
    -- For what this session overrides, and for an application's own settings, which pg_settings does not show.
    union all (select distinct on (lower(name)) 3, name, setting from pg_file_settings where name is not null order by lower(name), seqno desc)
    union all select 4, name, boot_val from pg_settings),
server as (
    select distinct on (lower(s.name)) coalesce(p.name, lower(s.name)) as name, value, boot_val, category,
        rank in (1, 3) or rank = 2 and source <> 'default' as is_set
    from sources s left join pg_settings p on lower(p.name) = lower(s.name) order by lower(s.name), rank),
-- Those that change results, and that the stack can work with. Its image has only the locales C and en_US, which is its
-- default, and its standbys would refuse every serializable transaction.
moved as (
    select name, value from server
    where name in ('DateStyle', 'IntervalStyle', 'timezone_abbreviations', 'default_text_search_config', 'extra_float_digits',
            'bytea_output', 'xmlbinary', 'xmloption', 'transform_null_equals', 'gin_fuzzy_search_limit')
        or name = 'TimeZone' and value <> 'localtime'
        or name in ('lc_monetary', 'lc_numeric', 'lc_time') and value ~* '^(C|POSIX|C\.utf-?8)$'
        or name = 'default_transaction_isolation' and lower(value) <> 'serializable'
        or name ~ '^(app|pg_trgm)\.' and name !~ '^app\.settings\.jwt')
