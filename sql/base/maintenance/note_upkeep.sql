-- Records that a maintenance task ran. It never waits: if another session is recording the same task, that is enough. A
-- tenant-bound login has maintained only its own tenants, so it records nothing, and monitoring still shows that the
-- others are overdue.
create or replace function mdm.note_upkeep(p_part text, p_jobs int)
returns void
language plpgsql
as $$
declare
  v_locked boolean;
begin
  if mdm.bound_tenants() is not null then
    return;
  end if;
  update mdm.aa_job_upkeep u
  set last_at = clock_timestamp(),
    last_jobs = p_jobs
  where u.part = (select o.part from mdm.aa_job_upkeep o where o.part = p_part for update skip locked);
  if found then
    return;
  end if;
  -- The first time there is no row to skip. Take the lock, so that the insert cannot wait for a concurrent one.
  v_locked := mdm._try_lock_maintenance();
  if v_locked then
    insert into mdm.aa_job_upkeep (part, last_at, last_jobs)
    select p_part, clock_timestamp(), p_jobs
    where not exists (select from mdm.aa_job_upkeep o where o.part = p_part)
    on conflict (part) do nothing;
  end if;
end
$$;

comment on function mdm.note_upkeep(text, int) is
  'Records that a maintenance task finished and how many rows it handled, so that v_job_health can warn when it is '
  'overdue. Never blocks. Does nothing for a login that is bound to tenants.';
