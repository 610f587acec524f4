-- Follows failing.sql. Prints the name of each trigger that makes sign-ups fail, as accepted-differences has it.
names as (select distinct current_database() || ': ' || name from sign_ups)
select * from names order by 1;
