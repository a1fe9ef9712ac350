-- Takes the maintenance lock for this transaction. Returns false if another session holds it.
-- One transaction at a time does maintenance, and the others do not wait. The lock is the row of the kind cleanup_jobs,
-- because any login could take an advisory lock and keep it.
create or replace function mdm._try_lock_maintenance()
returns boolean
language plpgsql
as $$
begin
  -- SKIP LOCKED would take a missing row for a busy one.
  if not exists (select from mdm.aa_job_kind k where k.job_kind = 'cleanup_jobs') then
    perform mdm._restore_seed(p_may_wait => false);
  end if;
  perform
  from mdm.aa_job_kind k
  where k.job_kind = 'cleanup_jobs'
  for no key update skip locked;
  return found;
end
$$;
