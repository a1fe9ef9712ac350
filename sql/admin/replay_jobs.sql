-- Replays the dead jobs that match a filter, and reports the outcome of each. It is a dry run by default.
create or replace function mdm.replay_jobs(
  p_filter jsonb,
  p_limit int default 1000,
  p_dry_run boolean default true,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns table (job_id bigint, outcome text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_limit constant int := coalesce(p_limit, 1000);
  v_ids bigint[];
  v_job mdm.aa_job;
  v_replayed bigint[] := array[]::bigint[];
begin
  perform mdm.require_isolation();
  -- Superseded jobs stay dead. If they used up the limit, no repetition of the call would reach the others.
  v_ids := array(select j.id from mdm._lock_dead(p_filter, c_limit, false) j);
  if cardinality(v_ids) < c_limit then
    v_ids := v_ids || array(select j.id from mdm._lock_dead(p_filter, c_limit - cardinality(v_ids), true) j);
  end if;

  for v_job in select j.* from mdm.aa_job j where j.id = any (v_ids) order by j.id loop
    job_id := v_job.id;
    if mdm._superseding_job(v_job) is not null then
      outcome := 'superseded';
    elsif coalesce(p_dry_run, true) then
      outcome := 'would_replay';
    else
      perform mdm._replay_locked(v_job, p_reason, p_actor_principal_id);
      v_replayed := v_replayed || v_job.id;
      outcome := 'replayed';
    end if;
    return next;
  end loop;
  perform mdm._run_cleanup_hooks(v_replayed);
end
$$;

comment on function mdm.replay_jobs(jsonb, int, boolean, text, uuid) is
  'Replays up to p_limit (1 to 10,000) dead jobs that match p_filter, each as replay_job does, and skips locked ones. '
  'Filter keys: job_kind, task, tenant (name or id), tenant_id (null for jobs without one), completed_after, '
  'completed_before, last_error (substring), similar_error (from group_dead_jobs), all. This is a dry run unless '
  'p_dry_run is false. Outcomes: replayed, would_replay, superseded (a newer job has the same idempotency key; '
  'listed only as far as the others leave room under p_limit). '
  'Errors: MJ005 invalid filter; MJ006 empty filter without {"all": true}; MJ007 unusable cleanup_function.';
