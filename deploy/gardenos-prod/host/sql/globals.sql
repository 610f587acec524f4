-- Prints the definitions that all databases share, in the format of definitions.sql. Values that may be secret are hashed.
with facts(object, aspect, value) as (
    select 'role ' || oid::regrole, '', concat_ws(' ', case when rolcanlogin then 'LOGIN' else 'NOLOGIN' end, case when rolsuper then 'SUPERUSER' end,
            case when not rolinherit then 'NOINHERIT' end, case when rolcreaterole then 'CREATEROLE' end, case when rolcreatedb then 'CREATEDB' end,
            case when rolreplication then 'REPLICATION' end, case when rolbypassrls then 'BYPASSRLS' end,
            'CONNECTION LIMIT ' || nullif(rolconnlimit, -1), 'VALID UNTIL ' || rolvaliduntil) from pg_authid where rolname !~ '^pg_'
    union all select 'role ' || oid::regrole, 'password', md5(rolpassword) from pg_authid where rolpassword is not null
    union all select 'role ' || member::regrole, 'membership in ' || roleid::regrole, 'admin ' || bool_or(admin_option)
        from pg_auth_members where member::regrole::text !~ '^pg_' group by member, roleid
    union all select case setrole when 0 then 'all roles' else 'role ' || setrole::regrole end, 'setting ' || split_part(setting, '=', 1), md5(translate(setting, ' "', ''))
        from pg_db_role_setting, unnest(setconfig) setting where setdatabase = 0
    union all select 'tablespace ' || spcname, '', '' from pg_tablespace where spcname !~ '^pg_')
select to_jsonb(facts) from facts order by object collate "C", aspect collate "C";
