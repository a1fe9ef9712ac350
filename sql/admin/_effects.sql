-- What an action would do to other jobs, for explain_action. These functions only read. A preview that acted and rolled
-- back would block claims.

-- Returns the dead jobs that _cancel_former_blockers would cancel after these jobs have been deleted.
create or replace function mdm._former_blockers(p_job_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select distinct n.id
    from (select a.* from mdm.aa_job a where a.id = any (p_job_ids) offset 0) d
    -- One branch with a tenant and one without, as in _newest_of_key.
    cross join lateral (
      (select o.id, o.key_no, o.status, o.lock_key
      from mdm.aa_job o
      where (o.tenant_id, o.job_kind, o.idempotency_key) = (d.tenant_id, d.job_kind, d.idempotency_key)
        and o.id not in (select unnest(p_job_ids))
      order by o.key_no desc
      limit 1)
      union all
      (select o.id, o.key_no, o.status, o.lock_key
      from mdm.aa_job o
      where d.tenant_id is null and o.tenant_id is null
        and (o.job_kind, o.idempotency_key) = (d.job_kind, d.idempotency_key)
        and o.id not in (select unnest(p_job_ids))
      order by o.tenant_id desc, o.key_no desc
      limit 1)) n
    where d.key_no > 0 and d.job_kind = any ((select mdm._strict_kinds())::text[])
      and n.key_no < d.key_no and n.status = 'dlq' and n.lock_key is not null);
end
$$;

-- Returns those of these running jobs that would die if recover_runner recovered them. Pass all the jobs of a runner.
create or replace function mdm._jobs_dying_in_recovery(p_job_ids bigint[])
returns bigint[]
language plpgsql
as $$
begin
  return array(
    select r.id
    from (
      select j.id, j as job, count(*) over (partition by j.claimed_by) > 1 as is_together
      from mdm.aa_job j
      where j.id = any (p_job_ids)) r
    cross join lateral mdm._blame_for_crash(r.job, r.is_together) b
    -- _retire_superseded ends the others as done.
    where case when b.dead then mdm._is_workflow(r.id) or (
      select n.o_key_no > (r.job).key_no
      from mdm._newest_of_key((r.job).tenant_id, (r.job).job_kind, (r.job).idempotency_key) n) is not true end);
end
$$;

-- Returns the reactions that a job has had so far, by kind, and what has become of them.
-- A reaction that ended before it ever started has undone nothing, and is left out. One that was deleted may have run.
create or replace function mdm._past_reactions(p_job_id bigint)
returns table (job_kind text, reaction_ids bigint[], fact text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select coalesce(r.job_kind, (
        select k.on_death from mdm.aa_job j join mdm.aa_job_kind k on k.job_kind = j.job_kind where j.id = p_job_id)),
      array_agg(e.id order by e.id),
      case
        when bool_or(r.status = 'done') then 'has already run'
        when bool_or(r.completed_at is not null) then 'has already run in part'
        when bool_or(r.status is not null) then 'is already under way'
        else 'has already been enqueued, and that job has since been deleted'
      end
    from (
      select (s.value ->> 'detail')::bigint
      from mdm.aa_job_step s
      where s.job_id = p_job_id and (s.name ^@ 'jobrunner.event reaction ') is true
      offset 0) e (id)
    left join lateral (select a.* from mdm.aa_job a where a.id = e.id offset 0) r on true
    where r.status is distinct from 'failed'
      or r.claimed_together is not null
      or exists (select from mdm._attempts_of(e.id))
    group by 1;
end
$$;

-- Describes the reactions to these jobs, which are about to be cancelled or to die. p_deleted_ids will be deleted.
-- A reaction that its kind refuses waits for as long as its job exists.
create or replace function mdm._reaction_notes(p_job_ids bigint[], p_is_cancel boolean, p_deleted_ids bigint[])
returns table (job_id bigint, reason text, detail text, job_kind text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select r.id, n.reason,
      format(n.detail, r.on_death, (
        select ' again (it ' || p.fact || ')' from mdm._past_reactions(r.id) p where p.job_kind = r.on_death)),
      r.on_death
    from (
      select d.id, d.on_death, (
          select mdm._job_problem(
            k.enabled, k.tenant_required, true, true, null, d.tenant_id, null, null, null, null, null, null) is null
          from mdm.aa_job_kind k
          where k.job_kind = d.on_death) as is_accepted
      from mdm._reactions_due(p_job_ids, p_is_cancel) d
      union all
      select f.job_id, k.on_death, false
      from mdm.aa_job_refused_reaction f
      cross join lateral (select a.on_death from mdm.aa_job_kind a where a.job_kind = f.job_kind offset 0) k
      where f.job_id = any (p_deleted_ids) and k.on_death is not null
      offset 0) r
    join (values
      ('reaction', 'on_death (%s) will run%s, and a replay does not undo that'),
      ('reaction waits', 'on_death (%s) will run%s, but only once its kind accepts the job'),
      ('reaction lost', 'on_death (%s) will never run, because its kind refuses the job now')) n (reason, detail)
      on n.reason = case
        when r.is_accepted then 'reaction'
        when r.id in (select unnest(p_deleted_ids)) then 'reaction lost'
        else 'reaction waits'
      end;
end
$$;

-- Describes the reactions that these unfinished jobs would get if they died, but do not get if they are cancelled.
-- Pass their unfinished descendants too. A job that has never run has nothing to undo, and is left out.
create or replace function mdm._skipped_reactions(p_job_ids bigint[])
returns table (job_id bigint, reason text, detail text, job_kind text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    with stopped (by_ancestor) as materialized (
      select jsonb_object_agg(a.id, s.id order by s.id desc)  -- the last value of a key stays
      from (select j.id from mdm.aa_job j where j.id = any (p_job_ids) and (j.status = 'dlq') is true) s
      cross join lateral mdm._waiting_ancestors(s.id) a (id))
    select d.id, 'reaction skipped',
      concat(format('on_death (%s) will not run, because the kind does not have react_to_cancel', d.on_death),
        '; if you cancel only job ' || (select s.by_ancestor ->> d.id::text from stopped s)
          || ', which has stopped for a repair, its parent''s wait fails instead, and on_death may run'),
      d.on_death
    -- OFFSET keeps the checks below away from jobs without on_death.
    from (select r.* from mdm._reactions_due(p_job_ids, false) r offset 0) d
    where d.id not in (select c.id from mdm._reactions_due(p_job_ids, true) c)
      and (
        select mdm._shows_a_run(j) or mdm._has_waited_or_continued(j.id)
          or exists (select from mdm._attempts_of(j.id))
        from mdm.aa_job j
        where j.id = d.id);
end
$$;

-- Describes the other parents and batch callbacks that wait for these jobs, which are about to end without being done.
-- A wait that something else has decided is left out, and so is a job that this login cannot see.
create or replace function mdm._waiter_notes(p_job_ids bigint[])
returns table (job_id bigint, reason text, detail text, job_kind text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select j.id, case i.wait_no when 0 then 'batch' else 'parent' end,
      concat(
        case i.wait_no
          when 0 then 'the batch will end without a member''s work, so its callback may die too'
          else 'the wait for a child will fail, so the parent may die too'
        end,
        ', and run on_death (' || r.on_death || ')',
        (select ' again (it ' || p.fact || ')' from mdm._past_reactions(j.id) p where p.job_kind = r.on_death),
        case when exists (select from mdm._waiting_ancestors(j.id)) then '; so may the jobs that wait for it' end),
      r.on_death
    from (
      select distinct a.job_id, a.wait_no
      from unnest(p_job_ids) e (id)
      cross join lateral (select b.job_id, b.wait_no from mdm.aa_job_wait_item b where b.child_id = e.id offset 0) a
      where a.job_id not in (select unnest(p_job_ids))) i
    cross join lateral (select a.id, a.completed_at from mdm.aa_job a where a.id = i.job_id offset 0) j
    left join lateral (select d.on_death from mdm._reactions_due(array[j.id], false) d offset 0) r on true
    where j.completed_at is null
      and (
        select w.state = 'open' and not mdm._is_decided(w)
        from mdm.aa_job_wait w
        where (w.job_id, w.wait_no) = (i.job_id, i.wait_no));
end
$$;
