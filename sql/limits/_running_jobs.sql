-- The jobs that count against the limits of a kind, including those that a tenant-bound login cannot see. They are counted each time,
-- so there is no counter that a crash could leave wrong.
create or replace function mdm._running_jobs(p_job_kind text)
returns table (tenant_id uuid)
language plpgsql
stable
parallel safe
security invoker
as $$
begin
  return query
    select j.tenant_id
    from mdm._all_jobs j
    where j.status = 'running'
      and j.job_kind = p_job_kind;
end
$$;

comment on function mdm._running_jobs(text) is
  'One row for each running job of a kind. Private.';
