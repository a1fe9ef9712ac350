-- Deletes dispatched events that are older than the retention of outbox_dispatch. A NULL or negative retention keeps
-- them forever. An event with a dead delivery can be replayed, so it is kept as long as dead jobs are.
create or replace function mdm.compact_outbox(p_limit int default 1000)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_limit constant int := coalesce(p_limit, 1000);
  v_batch record;
  v_deleted int := 0;
begin
  perform mdm.require_isolation();
  perform mdm._check_row_limit(p_limit);
  -- Callers take a result below the limit to mean that nothing is left.
  loop
    v_batch := mdm._compact_events(c_limit - v_deleted);
    v_deleted := v_deleted + v_batch.o_deleted;
    exit when v_deleted = c_limit or not v_batch.o_has_more;
  end loop;
  return v_deleted;
end
$$;

comment on function mdm.compact_outbox(int) is
  'Deletes up to p_limit (1 to 10,000) dispatched events older than the retention_done of outbox_dispatch, or its '
  'retention_dlq if a delivery is dead. Returns their number. Errors: MJ005 invalid limit.';
