-- The input of purge.cjs. The last line proves that the list is complete, and comes from the primary.
\set FETCH_COUNT 10000
select json_build_array(bucket_id, name, version) from storage.objects;
select 'end' where not pg_is_in_recovery();
