-- Follows contents.sql and extension-tables.sql. Adds the queues of pgmq, and the secrets of the vault as their readers see
-- them. A queue's rows replace those from contents.sql, because a later pgmq has more columns.
\if :pgmq
select format($$select jsonb_build_object('database', current_database(), 'object', %L, 'aspect', 'rows', 'total', count(*), 'value', count(*)%s || ' with checksum ' ||
            coalesce(sum(('x' || substr(md5((jsonb_build_object('headers', null, 'last_read_at', null) || to_jsonb(t))::text), 1, 16))::bit(64)::bigint::numeric)%2$s, 0)) from only %s t$$,
        'table ' || relation, :'earlier', relation)
    from (select relation from :queues union all select 'pgmq.meta' union all
        select inhrelid from :queues join pg_inherits on inhparent = relation where relkind = 'p') tables order by relation::text \gexec
select format($$select jsonb_build_object('database', current_database(), 'object', %L, 'aspect', 'position', 'value', last_value || ' ' || is_called) from %s$$,
        'sequence ' || sequence, sequence) from :queues where sequence is not null \gexec
-- The comparison of definitions skips the members of extensions.
select jsonb_build_object('database', current_database(), 'object', 'queue table ' || relation, 'aspect', 'content', 'value', concat_ws(', ',
        'row security ' || relrowsecurity, (select 'triggers ' || string_agg(tgname, ' ' order by tgname) from pg_trigger where tgrelid = relation and not tgisinternal),
        (select 'policies ' || string_agg(polname, ' ' order by polname) from pg_policy where polrelid = relation),
        (select 'rules ' || string_agg(rulename, ' ' order by rulename) from pg_rewrite where ev_class = relation),
        (select 'publications ' || string_agg(pubname, ' ' order by pubname) from pg_publication_rel join pg_publication p on p.oid = prpubid where prrelid = relation)))
    from :queues;
\endif
\if :vault
-- The checksum is stored, so the ciphertext goes into it: without the key, nobody can test a guess.
select jsonb_build_object('database', current_database(), 'object', 'table vault.secrets', 'aspect', 'rows', 'total', count(*), 'value', count(*) || ' with checksum '
        || coalesce(md5(string_agg(md5((id, name, description, secret, decrypted_secret, created_at, updated_at)::text), '' order by id)), '0'))
    from vault.decrypted_secrets;
\endif
