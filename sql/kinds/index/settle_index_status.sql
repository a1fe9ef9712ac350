-- A job that was stopped or discarded, or whose runner died on the last attempt, leaves the status at "building". This
-- sets it to failed, and has the invalid index of such a job dropped.
create or replace function mdm.settle_index_status(p_job_ids bigint[] default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_attributes int;
  v_types int;
begin
  perform mdm.require_isolation();
  -- A tenant-bound login cannot see jobs without a tenant, and must not assume that they are gone. Jobs that are being
  -- deleted are handled by the next maintenance round.
  if p_job_ids is not null or mdm.bound_tenants() is not null then
    return 0;
  end if;
  perform mdm.require_visible_rows(p_update => '{ddm_entity_type, ddm_entity_type_attribute}');

  update mdm.ddm_entity_type_attribute a
  set index_status = 'failed',
    index_error = coalesce(a.index_error, 'the index job ended without a result')
  where a.index_status = 'building'
    and not exists (
      select
      from mdm._open_payloads('index_sync', '{}') o (payload)
      where o.payload ->> 'entity_type_id' = a.entity_type_id::text
        and o.payload ->> 'attribute_key' = a.attribute_key)
    -- A locked row waits for the next round.
    and (a.entity_type_id, a.attribute_key) in (
      select h.entity_type_id, h.attribute_key
      from mdm.ddm_entity_type_attribute h
      where h.index_status = 'building'
      for no key update skip locked);
  get diagnostics v_attributes = row_count;

  update mdm.ddm_entity_type t
  set gin_index_status = 'failed'
  where t.gin_index_status = 'building'
    and not exists (
      select
      from mdm._open_payloads('gin_backfill', '{}') o (payload)
      where o.payload ->> 'type_key' = t.type_key)
    and t.id in (
      select h.id
      from mdm.ddm_entity_type h
      where h.gin_index_status = 'building'
      for no key update skip locked);
  get diagnostics v_types = row_count;

  perform mdm._enqueue_leftover_drops();
  return v_attributes + v_types;
end
$$;

comment on function mdm.settle_index_status(bigint[]) is
  'Cleanup function of index_sync and gin_backfill. Marks indexes that are building without a job as failed, and '
  'returns their number. Also enqueues a job to drop each invalid index that a build has left. Does nothing for a '
  'login bound to tenants.';
