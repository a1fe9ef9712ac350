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
  c_is_dry_run constant boolean := coalesce(p_dry_run, true);
  v_found record;
  v_job mdm.aa_job;
begin
  perform mdm.require_isolation();
  v_found := mdm._lock_for_replay(p_filter, coalesce(p_limit, 1000));
  if not c_is_dry_run then
    for v_job in select j.* from mdm.aa_job j where j.id = any (v_found.o_chosen_ids) order by j.id loop
      perform mdm._replay_locked(v_job, p_reason, p_actor_principal_id);
    end loop;
    perform mdm._run_cleanup_hooks(v_found.o_chosen_ids);
  end if;
  return query
    select c.id, case when c_is_dry_run then 'would_replay' else 'replayed' end
    from unnest(v_found.o_chosen_ids) c (id)
    union all
    select r.id, 'superseded'
    from unnest(v_found.o_refused_ids) r (id)
    order by 1;
end
$$;

comment on function mdm.replay_jobs(jsonb, int, boolean, text, uuid) is
  'Replays up to p_limit (1 to 10,000) dead jobs that match p_filter, each as replay_job does, and skips locked ones. '
  'Filter keys: job_kind, task, tenant (name or id), tenant_id (null for jobs without one), completed_after, '
  'completed_before, last_error (substring), similar_error (from group_dead_jobs), job_ids (an array, such as the '
  'result of a dry run), all. This is a dry run unless '
  'p_dry_run is false. Outcomes: replayed, would_replay, superseded (a newer job has the same idempotency key, or '
  'the job could overlap another run of a schedule without overlap; explain_job names the other job. These are '
  'listed only as far as the others leave room under p_limit). '
  'Errors: MJ005 invalid filter; MJ006 empty filter without {"all": true}; MJ007 unusable cleanup_function.';
