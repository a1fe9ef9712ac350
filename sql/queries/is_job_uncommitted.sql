-- A client that polls a job must not wait for its own commit.
create or replace function mdm.is_job_uncommitted(p_job_id bigint)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return mdm._is_own_write((select j.xmin from mdm.aa_job j where j.id = p_job_id));
exception
  when invalid_parameter_value then -- the ID of a frozen row can seem to be in the future
    return false;
end
$$;

comment on function mdm.is_job_uncommitted(bigint) is
  'Returns whether the caller''s open transaction has enqueued or changed this job, so that no worker can take it '
  'before the commit. Check it before you poll get_job.';
