-- Prints a sentence for each database whose locale the move cannot keep. The stack creates `postgres` and the database in
-- the variable `own`; the restore creates the others as they were.
with locales as (
    select datname, datname in ('postgres', :'own') as replaced, pg_encoding_to_char(encoding) as encoding, datcollate, datctype,
        case row ->> 'datlocprovider' when 'i' then 'ICU ' when 'b' then 'builtin ' end || coalesce(row ->> 'daticulocale', row ->> 'datlocale') as provided
    from pg_database d, to_jsonb(d) row where datname = any (string_to_array(:'names', E'\n')))
select format('the database %I has the locale %s (%s), and gets libc''s en_US.UTF-8, which changes the sort order of text, for example of names with spaces or apostrophes',
        datname, coalesce(provided, concat_ws(' and ', datcollate, nullif(datctype, datcollate))), encoding)
    from locales where replaced and (provided is not null or datcollate !~* '^en_US\.utf-?8$' or datctype !~* '^en_US\.utf-?8$')
union all select format('the database %I has the locale %s, and cannot be restored unless your image adds it', datname, string_agg(distinct name, ' and '))
    from locales, unnest(array[datcollate, datctype]) name where not replaced and name !~* '^(C|POSIX|(C|en_US)\.utf-?8)$' group by datname
order by 1;
