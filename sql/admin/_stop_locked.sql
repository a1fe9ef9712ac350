-- Moves a locked job to failed (S5.4). The caller wakes those whose turn comes with it.
create or replace function mdm._stop_locked(p_job mdm.aa_job, p_reason text, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  if p_job.status = 'running' then
    perform mdm._add_holds(p_job.claimed_by, array[p_job.id]);
  end if;
  update mdm.aa_job j
  set status = 'failed',
    completed_at = clock_timestamp(),
    available_at = coalesce(j.due_at, j.available_at),
    due_at = null,
    last_error = coalesce(mdm.cut_bytes('stopped: ' || p_reason, 8192), j.last_error)
  where j.id = p_job.id;
  perform mdm.write_audit('job_stop', p_actor_principal_id, p_job.tenant_id, 'job', p_job.id::text,
    jsonb_build_object('job_kind', p_job.job_kind, 'status', p_job.status, 'last_error', p_job.last_error, 'reason', p_reason));
  if p_job.status = 'running' then
    -- the runner that has it cancels its handler at once, not with the next heartbeat
    perform mdm._notify(mdm.cut_bytes('stop ' || p_job.claimed_by, 7999));
  end if;
end
$$;

comment on function mdm._stop_locked(mdm.aa_job, text, uuid) is
  'Cancels a locked job, audits job_stop and notifies its runner. Private.';
