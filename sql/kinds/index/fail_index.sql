-- Shows a build error on the attribute, where data stewards see it. The status becomes failed only on the last attempt.
create or replace function mdm.fail_index(p_job_id bigint, p_lease_no bigint, p_error text)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set lock_timeout = '2s'
set enable_seqscan = off
set jit = off
as $$
declare
  v_job record;
begin
  perform mdm.require_isolation();
  v_job := mdm._index_job(p_job_id, p_lease_no);
  perform mdm._set_index_status(v_job.job_kind, v_job.entity_type_id, v_job.key,
    case when v_job.is_last then 'failed' else 'building' end::mdm.index_status, mdm.cut_bytes(p_error, 1000));
  return v_job.is_last;
end
$$;

comment on function mdm.fail_index(bigint, bigint, text) is
  'Stores the first 1,000 bytes of p_error in index_error. On the last attempt, sets index_status to failed and '
  'returns true. Call fail_job afterwards. Errors: MJ001 lease lost, MJ005 invalid payload, 55P03 row locked.';
