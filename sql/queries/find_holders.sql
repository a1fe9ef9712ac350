-- Finds the backends that lock a row. Its xmax is either a transaction ID or a multixact ID, as when a handler has
-- checked its lease and a heartbeat has updated the row since. The number does not say which, so both are looked up.
-- Only transactions that are still open appear in pg_locks.
create or replace function mdm.find_holders(p_xmax xid)
returns setof int
language plpgsql
stable
set search_path = pg_catalog, pg_temp
as $$
declare
  v_xids xid[] := array[p_xmax];
begin
  begin
    v_xids := v_xids || array(select m.xid from pg_get_multixact_members(p_xmax) m);
  exception
    when internal_error or invalid_parameter_value then
      null;  -- no multixact has this ID
  end;
  return query
    select distinct l.pid
    from pg_locks l
    where l.locktype = 'transactionid'
      and l.mode = 'ExclusiveLock'
      and l.granted
      and l.transactionid = any (v_xids);
end
$$;

comment on function mdm.find_holders(xid) is
  'Returns the process IDs of the backends that lock a row, given its xmax, and NULL for a prepared transaction. '
  'Used by v_job_stale.';
