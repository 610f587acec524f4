-- Follows extensions.sql. Prints a sentence for each object that prevents --leave-out.
refused as (select * from dependents where not may_omit)
select format('%s: the %s %s needs %s, and may hold or protect data, so it is not omitted', current_database(), type, identity, extnames) from refused order by 1;
