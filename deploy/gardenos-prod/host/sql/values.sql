-- Prints a line for each distinct row: a checksum of its plain columns, and its value in the generated column that the variable `column` names.
select format($$select distinct md5(row(%s)::text) collate "C", to_jsonb(%I::text) from only %s order by 1$$,
        (select string_agg(quote_ident(attname), ', ' order by attnum) from pg_attribute where attrelid = g.attrelid and attnum > 0 and not attisdropped and attgenerated = ''),
        attname, attrelid::regclass)
    from pg_attribute g where attgenerated <> '' and (attrelid, attname::text) = (to_regclass(format('%I.%I', variadic parse_ident(:'column'))), (parse_ident(:'column'))[3])
\gexec
