-- Follows failing.sql. Prints a sentence for each object that prevents the move. The variable `major` is the new server's
-- version, or empty if unlogged tables stay unlogged.
refused(sentence) as (
    select format('the %s %s needs %s, and may hold or protect data, so it is not omitted', type, identity, extnames) from dependents where not may_omit
    union select format('%s needs %s through %s, so it cannot be restored', object, missing, caller_name) from failing join callers using (caller_class, caller) where computed
    -- ALTER TABLE cannot make such a parent logged, and a logged table cannot refer to it. PostgreSQL 18 does not create one.
    union select format('the partitioned table %s is unlogged, and cannot become logged: create it again without UNLOGGED', oid::regclass) from pg_class
        where relkind = 'p' and relpersistence = 'u' and :'major' <> ''
            and (nullif(:'major', '')::int >= 18 or oid in (select confrelid from pg_constraint)))
select current_database() || ': ' || sentence from refused order by 1;
