-- Saves a step: a named value that later attempts of the job can read. It checks the lease, so that a worker that has
-- lost the job changes nothing. That check also calls require_isolation.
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
  perform mdm._store_step(p_job_id, p_lease_no, p_name, p_value, null);
  return p_value;
end
$$;

comment on function mdm.save_step(bigint, bigint, text, jsonb) is
  'Saves a step of a running job in the caller''s transaction and returns its value. Commit soon, because a '
  'cancellation waits for that. Steps are kept across attempts and deleted with the job. get_job shows the steps '
  'progress ({"done", "total", "note"}) and result. With p_value NULL it acts as get_step. Raises MJ001 if the lease '
  'is lost, MJ005 for an invalid name or a value over 4 MiB.';
