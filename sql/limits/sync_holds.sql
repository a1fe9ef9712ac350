-- Lets a runner end its holds. Cancelling a running job changes its status at once, but only the runner knows when the
-- handler has stopped. Until then, a "hold" keeps the job's lock key and slots occupied.
--
-- The runner names the leases whose handlers have stopped, rather than those that are still active. A job can be
-- cancelled before the answer to its claim arrives, so a list of active leases could lack a job that is about to start.
create or replace function mdm.sync_holds(
  p_runner_id text,
  p_stopped_lease_nos bigint[],
  p_stuck_job_ids bigint[] default '{}')
returns bigint[]
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
begin
  if p_runner_id is null or p_stopped_lease_nos is null then
    raise exception using errcode = 'MJ005', message = 'p_runner_id and p_stopped_lease_nos must not be NULL',
      hint = 'Pass an empty array to end no hold.';
  end if;

  insert into mdm.aa_job_hold_runner (runner_id)
  select r.runner_id
  from mdm.aa_job_runner r
  where r.runner_id = p_runner_id
    and not exists (select from mdm.aa_job_hold_runner h where h.runner_id = p_runner_id)
    and (v_bound is null or r.tenant_ids <@ v_bound)
  for key share
  on conflict do nothing;

  if p_stuck_job_ids <> '{}' then
    perform mdm._add_holds(p_runner_id, p_stuck_job_ids);
  end if;

  perform mdm._drop_holds(p_runner_id, p_stopped_lease_nos);

  return array(
    select h.lease_no
    from mdm.aa_job_hold h
    where h.runner_id = p_runner_id
      and (v_bound is null or h.tenant_id = any (v_bound)));
end
$$;

comment on function mdm.sync_holds(text, bigint[], bigint[]) is
  'Optional for workers; call it after each announce_runner. From then on, a job of this runner that is cancelled '
  'while running keeps its lock key and limits (a hold) until a call names its lease in p_stopped_lease_nos, or the '
  'runner leaves the registry. p_stuck_job_ids are running jobs that get a hold now, because the runner is about to '
  'end them and exit. Returns the lease numbers of the runner''s holds. Raises MJ005 if p_runner_id or '
  'p_stopped_lease_nos is NULL.';
