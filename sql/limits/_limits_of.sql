-- What a job has to share with others: its lock key, which one job of its tenant holds at a time, and the limits of its tenant and its kind. A
-- limit that was taken away while the job waits for it lets everybody run.
create or replace function mdm._limits_of(p_job mdm.aa_job)
returns table (name text, max_running int)
language plpgsql
stable
parallel safe
as $$
begin
  if p_job.lock_key is not null then
    return query select mdm._limit_name('key', p_job.tenant_id, p_job.lock_key), 1;
  end if;
  return query
    select l.name, coalesce(l.max_running, 2147483647)
    from mdm.aa_job_kind k
    cross join lateral (values
      (mdm._limit_name('tenant', p_job.tenant_id, k.job_kind), mdm._tenant_max_running(k, p_job.tenant_id, p_job.limited_by)),
      ('kind ' || k.job_kind, k.max_running)) l (name, max_running)
    where k.job_kind = p_job.job_kind
      and (l.max_running is not null or l.name = p_job.limited_by);
end
$$;

comment on function mdm._limits_of(mdm.aa_job) is
  'The names of the lock key and the limits that a job is subject to, in the order in which a claim looks at them, and how many jobs each lets run. Private.';
