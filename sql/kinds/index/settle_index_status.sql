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
  -- deleted are left to maintenance.
  if p_job_ids is not null or mdm.bound_tenants() is not null then
    return 0;
  end if;
  perform mdm.require_visible_rows(p_update => '{ddm_entity_type, ddm_entity_type_attribute}');

  v_attributes := mdm._settle_attribute_indexes();
  v_types := mdm._settle_gin_indexes();
  perform mdm._enqueue_leftover_drops();
  return v_attributes + v_types;
end
$$;

comment on function mdm.settle_index_status(bigint[]) is
  'Cleanup function of index_sync and gin_backfill. Marks indexes that are building without a job as failed, and '
  'returns their number, or at least 500 if it should be called again. Each call checks the indexes of a batch of dead '
  'jobs, and the next 1,000 attributes and types. Also enqueues a job to drop each invalid index that a build has '
  'left. Does nothing for a login bound to tenants.';
