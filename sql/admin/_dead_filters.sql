-- Choosing and locking the dead jobs that replay_jobs and discard_jobs act on. They go in the order of id, and skip
-- locked rows, so that two administrators do not wait for each other.

-- Parses a filter for dead jobs. Raises MJ005 if it is invalid, and MJ006 if it is empty.
create or replace function mdm._parse_dead_filter(p_filter jsonb)
returns jsonb
language plpgsql
as $$
begin
  return mdm._parse_bulk_filter(p_filter, array[
    'job_kind', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error', 'task']);
end
$$;

-- Locks up to p_limit dead jobs that match a filter.
create or replace function mdm._lock_for_discard(p_filter jsonb, p_limit int)
returns bigint[]
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_filter jsonb := mdm._parse_dead_filter(p_filter);
  v_candidate_ids bigint[] := coalesce(mdm._job_ids_of(v_filter), array(select mdm.find_jobs('dlq')));
begin
  perform mdm._check_limit(p_limit);
  return array(
    select j.id
    from mdm.aa_job j
    where j.id = any (v_candidate_ids)
      and j.status = 'dlq'
      and mdm._matches_filter(j, v_filter)
    order by j.id
    limit p_limit
    for update skip locked);
end
$$;

-- Locks a dead job and its schedule (NULL = none). Returns false if either is locked, or the job is no longer dead.
-- The schedule comes first, as in _lock_schedule_of_run.
create or replace function mdm._try_lock_dead_job(p_job_id bigint, p_schedule_id bigint)
returns boolean
language plpgsql
as $$
begin
  if p_schedule_id is not null then
    perform from mdm.aa_job_schedule s where s.id = p_schedule_id for no key update skip locked;
    if not found then
      return false;
    end if;
  end if;
  perform from mdm.aa_job j where j.id = p_job_id and j.status::text = 'dlq' for update skip locked;
  return found;
end
$$;

-- Locks up to p_limit dead jobs that match a filter and can be replayed together, and their schedules. Also returns
-- jobs that match but are refused, as far as p_limit leaves room.
-- Jobs that cannot be replayed stay dead. If they used up the limit, no repetition of the call would reach the others.
-- Choosing one run of a schedule can rule out its other runs, so the jobs are decided one by one, and before any is
-- replayed: a dry run then gives the same answer.
create or replace function mdm._lock_for_replay(
  p_filter jsonb,
  p_limit int,
  out o_chosen_ids bigint[],
  out o_refused_ids bigint[])
returns record
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_filter jsonb := mdm._parse_dead_filter(p_filter);
  v_candidate_ids bigint[] := coalesce(mdm._job_ids_of(v_filter), array(select mdm.find_jobs('dlq')));
  v_job mdm.aa_job;
  v_schedule_id bigint;
  v_schedule_ids bigint[] := array[]::bigint[];  -- the schedules of the chosen jobs
  v_run_ids bigint[] := array[]::bigint[];  -- the first chosen job of each
  v_chosen_run_id bigint;
  v_is_refused boolean;
  v_is_locked boolean;
begin
  perform mdm._check_limit(p_limit);
  o_chosen_ids := array[]::bigint[];
  o_refused_ids := array[]::bigint[];
  for v_job in
    select j.*
    from mdm.aa_job j
    where j.id = any (v_candidate_ids)
      and j.status = 'dlq'
      and mdm._matches_filter(j, v_filter)
    order by j.id
  loop
    v_schedule_id := (mdm._schedule_of_run(v_job)).id;
    v_chosen_run_id := v_run_ids[array_position(v_schedule_ids, v_schedule_id)];
    -- Checked before the locks, so that refused jobs are not locked, and again after them.
    v_is_refused := mdm._refuses_replay(v_job, v_chosen_run_id);
    if not v_is_refused then
      v_is_locked := mdm._try_lock_dead_job(v_job.id, v_schedule_id);
      continue when not v_is_locked;
      v_is_refused := mdm._refuses_replay(v_job, v_chosen_run_id);
    end if;
    if not v_is_refused then
      o_chosen_ids := o_chosen_ids || v_job.id;
      exit when cardinality(o_chosen_ids) = p_limit;
      if v_schedule_id is not null and v_chosen_run_id is null then
        v_schedule_ids := v_schedule_ids || v_schedule_id;
        v_run_ids := v_run_ids || v_job.id;
      end if;
    elsif cardinality(o_refused_ids) < p_limit then
      o_refused_ids := o_refused_ids || v_job.id;
    end if;
  end loop;
  o_refused_ids := o_refused_ids[:p_limit - cardinality(o_chosen_ids)];
end
$$;
