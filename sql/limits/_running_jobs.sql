-- The jobs that count against the limits of a kind, including those that a tenant-bound login cannot see. They are counted each time,
-- so there is no counter that a crash could leave wrong.
create or replace function mdm._running_jobs(p_job_kind text)
returns table (tenant_id uuid)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select j.tenant_id
    from mdm._all_jobs j
    where j.status = 'running'
      and j.job_kind = p_job_kind
    union all
    select h.tenant_id
    from mdm.aa_job_hold h
    where h.job_kind = p_job_kind
      and (select j.status = 'running' and j.lease_no = h.lease_no from mdm._all_jobs j where j.id = h.job_id) is not true;
end
$$;

comment on function mdm._running_jobs(text) is
  'One row for each running job of a kind, and for each hold that has outlasted its lease. Private.';
