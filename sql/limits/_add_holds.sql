-- Lets running jobs keep their lock keys and limits beyond their leases. A worker that does not call sync_holds would never end a hold,
-- so its jobs get none.
create or replace function mdm._add_holds(p_runner_id text, p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  insert into mdm.aa_job_hold (lease_no, job_id, job_kind, tenant_id, lock_key, runner_id)
  select j.lease_no, j.id, j.job_kind, j.tenant_id, j.lock_key, j.claimed_by
  from mdm.aa_job j
  where j.id = any (p_job_ids)
    and j.claimed_by = p_runner_id
    and j.completed_at is null
    and (j.lock_key is not null or j.limited_by is not null)
    and exists (select from mdm._live_runners() r where r.runner_id = p_runner_id)
    and exists (select from mdm.aa_job_hold_runner h where h.runner_id = p_runner_id)
  on conflict (lease_no) do nothing;
end
$$;

comment on function mdm._add_holds(text, bigint[]) is 'Adds a hold for each of these running jobs that has a lock key or limit. Private.';
