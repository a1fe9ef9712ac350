-- Enqueues the job of a locked schedule. The idempotency key names the run time, so no time ever gets two jobs.
create or replace function mdm._enqueue_scheduled(
  p_schedule mdm.aa_job_schedule,
  p_at timestamptz,
  p_actor_principal_id uuid)
returns bigint
language plpgsql
as $$
declare
  v_time text := replace(to_char(p_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"'), ':00Z', 'Z');
begin
  if not p_schedule.overlap
    and (select j.status from mdm.aa_job j where j.id = p_schedule.last_job_id) in ('pending', 'running')
  then
    return null;
  end if;
  return mdm.enqueue_job(p_schedule.job_kind, p_schedule.payload, p_schedule.tenant_id,
    p_available_at => p_at,
    p_idempotency_key => p_schedule.name || '@' || v_time,
    -- also keeps a replayed job from running beside a newer one
    p_lock_key => case when not p_schedule.overlap then 'schedule:' || p_schedule.name end,
    p_actor_principal_id => p_actor_principal_id);
end
$$;

comment on function mdm._enqueue_scheduled(mdm.aa_job_schedule, timestamptz, uuid) is
  'Enqueues the job for p_at (NULL for a manual run) and returns its id, or NULL if runs may not overlap and the '
  'previous job is still open. Private.';
