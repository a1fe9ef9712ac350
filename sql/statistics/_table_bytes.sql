-- Returns the size of a table with its indexes, or an estimate without them while it is locked.
-- Gauges and the dashboard must not wait for a locked table, as during VACUUM FULL. The planner's estimate then serves.
create or replace function mdm._table_bytes(p_table regclass)
returns bigint
language plpgsql
set lock_timeout = '10ms'
as $$
begin
  return pg_total_relation_size(p_table);
exception
  when lock_not_available then
    return (select c.relpages * current_setting('block_size')::bigint from pg_catalog.pg_class c where c.oid = p_table);
end
$$;
