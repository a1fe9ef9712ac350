-- Ends the delay, retry backoff or sleep of a pending job.
create or replace function mdm.run_job_now(
  p_job_id bigint,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns text
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job := mdm._lock_for_admin(p_job_id, array['pending']::mdm.job_status[], 'run now',
    'Only a pending job can be run now. For a dead or cancelled job, use mdm.replay_job.');
  v_wait mdm.aa_job_wait := (select w from mdm.aa_job_wait w where w.job_id = p_job_id and w.state = 'open');
begin
  if v_wait.wait_no = 0 then
    raise exception using errcode = 'MJ004', message = format('job %s is waiting for its batch', p_job_id),
      hint = 'It starts when all jobs of the batch have finished or been cancelled.';
  elsif mdm._is_sleep(v_wait) or v_wait.deadline <= clock_timestamp() then
    perform mdm._drop_deadlines(array[p_job_id], array[v_wait.deadline]);
    update mdm.aa_job_wait w
    set deadline = least(w.deadline, clock_timestamp())
    where w.job_id = p_job_id and w.wait_no = v_wait.wait_no;
    perform mdm._close_waits(array[p_job_id]);
  elsif v_wait.wait_no > 0 then
    raise exception using errcode = 'MJ004',
      message = format('job %s is waiting for jobs or a signal, in wait %L', p_job_id,
        mdm._shown_name(p_job_id, v_wait.name)),
      hint = format('See mdm.explain_job(%s). Send the signal, or cancel those jobs.', p_job_id);
  end if;
  -- at infinity it is due, and waits for a lock key or a concurrency limit
  if v_job.available_at <= clock_timestamp() or v_job.available_at = mdm._parked() then
    return 'already_due';
  end if;
  perform mdm._keep_requested_starts(array[p_job_id]);
  update mdm.aa_job j set available_at = clock_timestamp() where j.id = p_job_id;
  perform mdm._restart_expiry(p_job_id);
  perform mdm.write_audit('job_enqueued', p_actor_principal_id, v_job.tenant_id, 'job', p_job_id::text,
    jsonb_build_object('job_kind', v_job.job_kind, 'updated', true, 'run_now', true, 'reason', p_reason));
  perform mdm._notify_runners(v_job.job_kind);
  return 'due';
end
$$;

comment on function mdm.run_job_now(bigint, text, uuid) is
  'Makes a delayed, retrying or sleeping job due now, and returns due or already_due. Priorities, pauses, lock keys '
  'and limits still apply. If the job waits for the first of a time and other items, the time wins, so it misses '
  'their signal or result: job_wait tells beforehand. Audited as job_enqueued with run_now. Errors: MJ002 no such '
  'job; MJ004 it is not pending, or waits only for jobs, a signal or its batch.';
