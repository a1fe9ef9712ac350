-- Locks a schedule. Waits if a runner is enqueueing its job.
create or replace function mdm._lock_schedule(p_name text, p_tenant_id uuid)
returns mdm.aa_job_schedule
language plpgsql
as $$
declare
  v_schedule mdm.aa_job_schedule;
begin
  select s.*
  into v_schedule
  from mdm.aa_job_schedule s
  where s.name = p_name
    and s.tenant_id is not distinct from p_tenant_id
  for update;
  if not found then
    perform mdm._raise('MJ005', format('no schedule %L of %s', p_name, coalesce('tenant ' || p_tenant_id, 'the platform')),
      null, 'Check its name and tenant in mdm.v_job_schedule.');
  end if;
  return v_schedule;
end
$$;

comment on function mdm._lock_schedule(text, uuid) is
  'Locks and returns a schedule. Raises MJ005 if it does not exist. Private.';
