-- Saves a step under the job's lease, so that a worker that lost the job changes nothing.
create or replace function mdm.save_step(p_job_id bigint, p_lease_no bigint, p_name text, p_value jsonb default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  if p_value is null then
    return mdm.get_step(p_job_id, p_lease_no, p_name);
  end if;
  perform mdm.check_lease(p_job_id, p_lease_no);
  insert into mdm.aa_job_step (job_id, name, value)
  values (p_job_id, p_name, mdm._checked_step(p_name, p_value))
  on conflict (job_id, name) do update
  set (value, saved_at) = (excluded.value, excluded.saved_at);
  -- The insert may have waited for the transaction that finished the job, whose final value must stay.
  perform mdm.check_lease(p_job_id, p_lease_no);
  return p_value;
end
$$;

comment on function mdm.save_step(bigint, bigint, text, jsonb) is
  'Saves a step of a running job in the caller''s transaction and returns its value. Steps are kept across attempts '
  'and deleted with the job. get_job shows the steps progress ({"done", "total", "note"}) and result. With p_value '
  'NULL it acts as get_step. Raises MJ001 if the lease is lost, MJ005 for an invalid name or a value over 4 MiB.';
