-- Deletes dispatched events that are older than the retention of outbox_dispatch. A NULL or negative retention keeps
-- them forever.
create or replace function mdm.compact_outbox(p_limit int default 1000)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_deleted int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_webhook_delivery}', p_update => '{aa_outbox_event}',
    p_delete => '{aa_outbox_event}');
  perform mdm._check_row_limit(p_limit);
  delete from mdm.aa_outbox_event e
  -- An array, because a plan that ran the subquery twice would lock and delete more than the limit.
  where e.id = any (array(
    select o.id
    from mdm.aa_outbox_event o
    join mdm.aa_job_kind k on k.job_kind = 'outbox_dispatch'
    where k.retention_done >= '0'
      and o.dispatched_at < clock_timestamp() - k.retention_done
      -- An event with a dead delivery can be replayed, so it is kept as long as dead jobs are.
      and ((k.retention_dlq >= '0' and o.dispatched_at < clock_timestamp() - k.retention_dlq)
        or not exists (select from mdm.aa_webhook_delivery d where d.event_id = o.id and d.status <> 'delivered'))
    order by o.dispatched_at
    limit coalesce(p_limit, 1000)
    for update of o skip locked));
  get diagnostics v_deleted = row_count;
  perform mdm.note_upkeep('compact', v_deleted);
  return v_deleted;
end
$$;

comment on function mdm.compact_outbox(int) is
  'Deletes up to p_limit (1 to 10,000) dispatched events older than the retention_done of outbox_dispatch, or its '
  'retention_dlq if a delivery is dead. Returns their number. Errors: MJ005 invalid limit.';
