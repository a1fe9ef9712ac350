-- Upkeep of index_status (S2.7): a job that died without a word (its runner was killed with the last attempt, it was stopped or
-- discarded) leaves "building" behind, which nobody builds any more.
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
  -- a login that is bound to tenants does not see the platform's jobs, and must not take them for gone; deleted ones are found by the next cleanup
  if p_job_ids is not null or mdm.bound_tenants() is not null then
    return 0;
  end if;

  update mdm.ddm_entity_type_attribute a
  set index_status = 'failed',
    index_error = coalesce(a.index_error, 'the index job ended without a result')
  where a.index_status = 'building'
    and not exists (
      select
      from mdm._open_payloads('index_sync', '{}') o (payload)
      where o.payload ->> 'entity_type_id' = a.entity_type_id::text
        and o.payload ->> 'attribute_key' = a.attribute_key)
    -- a row that a steward holds waits for the next tick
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
  return v_attributes + v_types;
end
$$;

comment on function mdm.settle_index_status(bigint[]) is
  'Cleanup function of index_sync and gin_backfill. Marks indexes that are building without a job as failed, and returns their number. '
  'Does nothing for a login bound to tenants.';
