-- How many running jobs count against one lock key or limit of this job.
create or replace function mdm._count_running(p_job mdm.aa_job, p_limit text)
returns int
language plpgsql
stable
parallel safe
as $$
begin
  if p_limit like 'key %' then
    return (select count(*) from mdm._jobs_of_key(p_job.tenant_id, p_job.lock_key) j where j.claimed_at is not null)
      + (select count(*) from mdm._holds_of_key(p_job.tenant_id, p_job.lock_key));
  end if;
  return (
    select count(*)
    from mdm._running_jobs(p_job.job_kind) r
    where p_limit like 'kind %'
      or r.tenant_id is not distinct from p_job.tenant_id);
end
$$;

comment on function mdm._count_running(mdm.aa_job, text) is
  'How many running jobs count against a limit of this job (a name from _limits_of). Private.';
