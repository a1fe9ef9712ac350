-- Deletes dispatched events that are older than the retention of outbox_dispatch. A NULL or negative retention keeps
-- them forever. An event with a dead delivery can be replayed, so it is kept as long as dead jobs are.
--
-- Each event is read when it reaches either age. A slow lap over the older ones finds those that were locked then, or
-- have lost their dead delivery since.
create or replace function mdm.compact_outbox(p_limit int default 1000)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_limit constant int := coalesce(p_limit, 1000);
  c_max_kept constant int := 5000;
  c_max_kept_in_lap constant int := 100;
  v_before timestamptz;
  v_dead_before timestamptz;
  v_position jsonb;
  v_pass record;
  v_batch record;
  v_deleted int := 0;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_webhook_delivery}', p_update => '{aa_outbox_event}',
    p_delete => '{aa_outbox_event}');
  perform mdm._check_row_limit(p_limit);
  select clock_timestamp() - k.retention_done,
    case when k.retention_dlq >= '0' then clock_timestamp() - greatest(k.retention_done, k.retention_dlq) end
  into v_before, v_dead_before
  from mdm.aa_job_kind k
  where k.job_kind = 'outbox_dispatch'
    and k.retention_done >= '0';
  v_position := mdm._read_position('events');
  for v_pass in
    select p.name, p.until, p.max_kept, p.next_start
    from (
      values ('dead', v_dead_before, c_max_kept, v_dead_before), ('delivered', v_before, c_max_kept, v_before),
        ('lap', v_before, c_max_kept_in_lap, null)) p (name, until, max_kept, next_start)
    where p.until is not null
  loop
    exit when v_deleted = c_limit;
    v_batch := mdm._delete_old_events(
      (v_position ->> v_pass.name)::timestamptz, v_pass.until, v_dead_before, c_limit - v_deleted, v_pass.max_kept);
    v_deleted := v_deleted + v_batch.o_deleted;
    v_position := v_position || jsonb_build_object(v_pass.name, coalesce(v_batch.o_from, v_pass.next_start));
  end loop;
  perform mdm._save_position('events', v_position);
  perform mdm.note_upkeep('compact', v_deleted);
  return v_deleted;
end
$$;

comment on function mdm.compact_outbox(int) is
  'Deletes up to p_limit (1 to 10,000) dispatched events older than the retention_done of outbox_dispatch, or its '
  'retention_dlq if a delivery is dead. Returns their number. A call passes at most about 5,000 events that must '
  'stay, and the next call continues behind them. Errors: MJ005 invalid limit.';
