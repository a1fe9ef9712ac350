-- Lets a confirmation name each effect beyond the jobs that it shows. It only reads, but is volatile, because
-- _interrupted_by_failover is.
create or replace function mdm.explain_action(p_action text, p_job_ids bigint[])
returns table (job_id bigint, reason text, detail text, details jsonb)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_is_cancel constant boolean := p_action in ('stop', 'discard');
  c_chosen_ids constant bigint[] := array(
    select j.id
    from mdm.aa_job j
    where j.id = any (array(
        select case p_action when 'stop' then mdm._latest_job(g.id) else g.id end from unnest(p_job_ids) g (id)))
      and case p_action
        when 'stop' then j.status in ('pending', 'running', 'dlq')
        when 'discard' then j.status in ('pending', 'dlq', 'failed')
        when 'replay' then mdm._is_replayable(j)
        when 'recover' then j.status = 'running'
        when 'signal' then j.status = 'pending'
      end);
  c_deleted_ids constant bigint[] := case p_action when 'discard' then c_chosen_ids else '{}' end;
  c_blocker_ids constant bigint[] := mdm._former_blockers(c_deleted_ids);
  c_child_ids constant bigint[] := mdm._array_except(case
      when c_is_cancel then mdm._unfinished_descendants(c_chosen_ids || c_blocker_ids)
      when p_action = 'replay' then mdm._replayed_descendants(c_chosen_ids)
    end, c_chosen_ids || c_blocker_ids);
  c_dying_ids constant bigint[] := case p_action when 'recover' then mdm._jobs_dying_in_recovery(c_chosen_ids) end;
  c_ended_ids constant bigint[] :=
    case when c_is_cancel then c_chosen_ids || c_blocker_ids || c_child_ids else c_dying_ids end;
  c_unfinished_ids constant bigint[] := array(
    select j.id from mdm.aa_job j where j.id = any (c_ended_ids) and mdm._is_unfinished(j) is true);
  c_notice_kinds constant text[] := array(select k.job_kind from mdm._celery_notice_kinds() k where k.enabled);
begin
  perform mdm.require_isolation();
  if (p_action in ('stop', 'discard', 'replay', 'recover', 'signal')) is not true then
    raise exception using errcode = 'MJ005', message = format('unknown action %L', p_action),
      hint = 'Use stop, discard, replay, recover or signal.';
  end if;
  return query
    with note (job_id, reason, detail, job_kind) as (
      select j.id, 'repair', case
          when c_is_cancel then 'stopped for a repair, and could be replayed instead'
          else 'stopped for a repair, and will stop again unless the cause has been corrected'
        end, null
      from mdm.aa_job j
      where j.id = any (c_chosen_ids) and (j.status = 'dlq' and mdm._needs_repair(j.id)) is true
      union all
      select unnest(c_child_ids), 'child',
        format('will be %s with the parent', case when c_is_cancel then 'cancelled' else 'replayed' end), null
      union all
      select unnest(c_blocker_ids), 'superseded', 'dead and superseded by a discarded job, so will be cancelled', null
      union all
      select unnest(c_dying_ids), 'death', 'out of attempts, so will move to the dead letter queue', null
      union all
      select r.* from mdm._reaction_notes(c_unfinished_ids, c_is_cancel, c_deleted_ids) r
      union all
      select s.* from mdm._skipped_reactions(c_unfinished_ids) s where c_is_cancel
      union all
      select n.id, 'celery', 'Celery will mark the task as revoked, and fail a chord that waits for it', null
      from mdm._celery_notices(c_unfinished_ids, c_notice_kinds) n
      where c_is_cancel
      union all
      select w.* from mdm._waiter_notes(c_ended_ids) w
      union all
      select c.id, 'shared signal', 'a signal without an addressee is kept, so it also reaches workflows that wait for '
        'the same key later', null
      from unnest(c_chosen_ids) c (id)
      where p_action = 'signal' and (
        select true
        from mdm.aa_job_wait w
        cross join lateral mdm._item_states(w.job_id, w.wait_no) i
        where w.job_id = c.id and (w.state = 'open' and i.status = 'pending' and not i.signal ^@ 'job/') is true
        limit 1))
    select n.job_id, n.reason, n.detail, jsonb_strip_nulls(jsonb_build_object('on_death', n.job_kind))
    from note n;
  if p_action = 'replay' then
    return query select r.* from mdm.explain_replay(c_chosen_ids) r;
  end if;
end
$$;

comment on function mdm.explain_action(text, bigint[]) is
  'Returns what the action stop, discard, replay, recover (pass all the jobs of the runner) or signal (pass those that '
  'wait) would do besides changing these jobs. It changes and locks nothing. reason is "repair" (the job has stopped '
  'for one), "child" or "superseded" (it is changed too), "death", "reaction", "reaction waits", "reaction lost", '
  '"reaction skipped" (the job has begun, and only its death would run on_death), "celery" (Celery is told), "parent" '
  '(its wait will fail), "batch" (this callback loses a member) or "shared signal". details has the kind of on_death. '
  'A replay also has the rows of explain_replay. Jobs that the action would refuse, or that the login cannot see, are '
  'left out. Raises MJ005 for another action.';
