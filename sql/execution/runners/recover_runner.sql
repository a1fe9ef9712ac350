-- Recovers the jobs of a process that is known to be dead, without waiting for their stale_ttl.
create or replace function mdm.recover_runner(p_worker_id text, p_crashed boolean default true)
returns table (job_id bigint, job_kind text, outcome text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_max_wait constant interval := interval '2 seconds';
  v_held bigint[];
  v_locked bigint[];
  v_deadline timestamptz := clock_timestamp() + c_max_wait;
begin
  perform mdm.require_isolation();
  if p_worker_id is null or p_crashed is null then
    raise exception using errcode = 'MJ005', message = 'p_worker_id and p_crashed must not be NULL',
      hint = 'Pass the claimed_by of the dead process.';
  end if;

  -- The server may still be executing the process's last claim. release_claims waits for that claim, and releases its
  -- jobs, which are not in v_held. Those have never started, so they had no part in the crash.
  v_held := array(select j.id from mdm.aa_job j where j.status = 'running' and j.claimed_by = p_worker_id);
  perform mdm.release_claims(p_worker_id, v_held);

  -- The dead process's sessions keep their row locks until the server notices that the client is gone. So try for a
  -- short while to lock all its jobs.
  loop
    v_held := array(select j.id from mdm.aa_job j where j.status = 'running' and j.claimed_by = p_worker_id);
    v_locked := array(
      select j.id
      from mdm.aa_job j
      where j.id = any (v_held)
        and j.status = 'running'
        and j.claimed_by = p_worker_id
      order by j.id
      for update skip locked);
    exit when cardinality(v_locked) = cardinality(v_held) or clock_timestamp() > v_deadline;
    perform pg_sleep(0.05);
  end loop;

  if cardinality(v_held) > 1 or not p_crashed then
    -- No single job is to blame if the process had several, or did not crash. This also marks the jobs that the loop
    -- above could not lock, so that recover_stale_jobs does not blame them later.
    update mdm.aa_job j
    set claimed_together = mdm._not_to_blame()
    where j.id = any (array(
      select l.id
      from mdm.aa_job l
      where l.id = any (v_held)
        and l.claimed_by = p_worker_id
        and l.claimed_together = 1
      order by l.id
      for no key update skip locked));
  end if;

  if p_crashed then
    perform mdm._save_events(v_locked, 'recovered', array_fill(p_worker_id, array[cardinality(v_locked)]));
    return query
      select r.o_job_id, (select j.job_kind from mdm.aa_job j where j.id = r.o_job_id), r.o_outcome
      from mdm._recover_locked(v_locked, '{}') r;
  else
    perform mdm._release_locked(v_locked, array_fill(null::interval, array[cardinality(v_locked)]), null, false);
    return query
      select j.id, j.job_kind, j.status::text
      from mdm.aa_job j
      where j.id = any (v_locked);
  end if;
  perform mdm.write_audit('job_replay', null, j.tenant_id, 'runner', p_worker_id,
    jsonb_build_object('job_ids', array_agg(j.id order by j.id), 'crashed', p_crashed))
  from mdm.aa_job j
  where j.id = any (v_locked)
  group by j.tenant_id;
  perform mdm._recover_pending_results(array[p_worker_id], interval '0');
  perform mdm.sync_holds(p_worker_id, array(select h.lease_no from mdm.aa_job_hold h where h.runner_id = p_worker_id));
  perform mdm.announce_runner(p_worker_id, '{}');
end
$$;

comment on function mdm.recover_runner(text, boolean) is
  'Recovers the running jobs of a process that you know to be dead, and unregisters it. Returns each job''s new '
  'status. With p_crashed, the poison-job rules of recover_stale_jobs apply; otherwise no job loses an attempt. Jobs '
  'that stay locked for two seconds are left to recover_stale_jobs. Audited as job_replay of a runner, with the IDs '
  'of its jobs. Raises MJ005 if an argument is NULL.';
