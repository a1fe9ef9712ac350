-- Lets a handler postpone its job itself, instead of having mdm.import_chunk release it.
create or replace function mdm.import_blocker(p_job_id bigint, p_lease_no bigint)
returns table (import_id uuid, retry_after interval)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_import mdm.aa_import;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{ddm_entity_type_attribute}');
  v_import := mdm._lock_import(p_job_id, p_lease_no);
  return query select e.import_id, e.retry_after from mdm._earlier_import(v_import) e;
end
$$;

comment on function mdm.import_blocker(bigint, bigint) is
  'Returns the earlier import that a claimed bulk_import must wait for, and for how long to postpone the job; no row '
  'if it can run. Errors: MJ001 lease lost, MJ005 unknown import.';
