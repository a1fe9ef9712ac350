-- Puts a locked dead or stopped job back to pending (S9.2), unless a newer job of its key exists (D6). The caller says what that means.
create or replace function mdm._replay_locked(p_job mdm.aa_job, p_reason text, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm._reopen_batch(p_job.id);
  update mdm.aa_job j
  set status = 'pending',
    attempts = 0,
    -- the closing job of a batch sleeps until that has ended
    available_at = case when exists (select from mdm.aa_job_batch b where b.job_id = j.id) then j.available_at else clock_timestamp() end,
    due_at = null,
    lease_no = null,
    claimed_by = null,
    claimed_at = null,
    heartbeat_at = null,
    completed_at = null
  where j.id = p_job.id;
  perform mdm.write_audit('job_replay', p_actor_principal_id, p_job.tenant_id, 'job', p_job.id::text,
    jsonb_build_object('job_kind', p_job.job_kind, 'status', p_job.status, 'last_error', p_job.last_error, 'reason', p_reason));
end
$$;

comment on function mdm._replay_locked(mdm.aa_job, text, uuid) is
  'Makes a locked job pending again with its attempts reset, and audits job_replay. Private.';
