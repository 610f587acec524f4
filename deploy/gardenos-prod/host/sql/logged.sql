-- Makes unlogged tables and sequences logged. Standbys and backups lack their contents, so each switchover would empty them.
do $$
declare
    statement text;
    add_keys text[] := '{}';
    foreign_key record;
    relation regclass;
begin
    -- A logged table cannot refer to an unlogged one, and references can form a cycle.
    for foreign_key in select conrelid::regclass as owner, conname, pg_get_constraintdef(oid) as definition, obj_description(oid, 'pg_constraint') as comment
        from pg_constraint where contype = 'f' and conparentid = 0 and exists (select from pg_class c where c.oid in (conrelid, confrelid) and relpersistence = 'u')
    loop
        add_keys := add_keys || format('alter table %1$s add constraint %2$I %3$s; comment on constraint %2$I on %1$s is %4$L',
            foreign_key.owner, foreign_key.conname, foreign_key.definition, foreign_key.comment);
        execute format('alter table %s drop constraint %I', foreign_key.owner, foreign_key.conname);
    end loop;
    for relation in select oid from pg_class where relpersistence = 'u' and relkind = 'r' loop
        execute format('alter table %s set logged', relation);
        -- A publication of all tables now includes it, and would refuse updates and deletions without a replica identity.
        if pg_get_replica_identity_index(relation) is null then
            execute format('alter table %s replica identity full', relation);
        end if;
    end loop;
    for relation in select oid from pg_class where relpersistence = 'u' and relkind = 'S' loop
        execute format('alter sequence %s set logged', relation);
    end loop;
    foreach statement in array add_keys loop
        execute statement;
    end loop;
end
$$;
