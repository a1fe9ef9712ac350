-- The safety net: a search below the floors, for a job that was written while the triggers were disabled. It has to
-- read every dead entry, so under an old snapshot each survey does only a small part. Writes aa_job_floor_note.

create or replace function mdm._is_below_floor(p_job mdm.aa_job, p_horizon mdm._horizon)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_priority constant int := case when p_job.status = 'pending' then p_job.priority end;
  c_is_parked constant boolean := p_job.available_at = mdm._parked();
  c_at constant timestamptz := coalesce(p_job.claimed_at, case when c_is_parked then p_job.due_at end,
    p_job.available_at);
begin
  return exists (
    select
    from unnest(array[
      mdm._kind_limit(p_job.job_kind),
      case when not c_is_parked or mdm._limit_scope(p_job.limited_by) = 'tenant'
        then mdm._tenant_limit(p_job.tenant_id, p_job.job_kind) end,
      mdm._key_limit(p_job.tenant_id, p_job.lock_key)]) l (line)
    cross join lateral unnest(mdm._floors_of(l.line, p_horizon)) f
    where coalesce(f.job_kind, p_job.job_kind) = p_job.job_kind
      and (p_job.id < f.first_id
        or (f.priority is not distinct from c_priority
          and not coalesce(case when c_is_parked then f.parked_times end, f.times) @> c_at)));
end
$$;

comment on function mdm._is_below_floor(mdm.aa_job, mdm._horizon) is
  'Whether a floor hides a pending or running job. Private.';

-- A hidden job is among the first of its period, because floors leave out only what was empty.
create or replace function mdm._jobs_below_floors(p_since timestamptz, p_before timestamptz)
returns setof mdm.aa_job
language plpgsql
stable
parallel safe
as $$
declare
  c_first_jobs constant int := 100;
  c_horizon constant mdm._horizon := mdm._current_horizon();
begin
  return query
    select (n.job).*
    from mdm.aa_job_kind k
    cross join lateral unnest(mdm._floors_of(mdm._kind_limit(k.job_kind), c_horizon)) f
    cross join lateral (
      (select j.job
      from mdm._all_jobs_whole j
      where j.status = 'pending'
        and j.job_kind = k.job_kind
        and j.priority = f.priority
        and j.available_at >= p_since
        and j.available_at < p_before
      order by j.available_at
      limit c_first_jobs)
      union all
      (select j.job
      from mdm._all_jobs_whole j
      where j.available_at = mdm._parked()
        and j.completed_at is null
        and j.job_kind = k.job_kind
        and j.priority = f.priority
        and j.due_at >= p_since
        and j.due_at < p_before
      order by j.due_at
      limit c_first_jobs)
      union all
      (select j.job
      from mdm._all_jobs_whole j
      where f.priority is null
        and j.status = 'running'
        and j.job_kind = k.job_kind
        and j.claimed_at >= p_since
        and j.claimed_at < p_before
      order by j.claimed_at
      limit c_first_jobs)) n
    where mdm._is_below_floor(n.job, c_horizon);
end
$$;

comment on function mdm._jobs_below_floors(timestamptz, timestamptz) is
  'The first pending and running jobs of a period that a floor hides. Private.';

-- It goes back in time. Dead entries are dense only from around p_held_since on, so the steps before that grow.
create or replace function mdm._recheck_floors(p_before timestamptz, p_held_since timestamptz)
returns timestamptz
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_shortest_step constant interval := interval '2 seconds';
  c_deadline constant timestamptz := clock_timestamp() + interval '10 milliseconds';
  v_before timestamptz := p_before;
  v_since timestamptz;
begin
  loop
    v_since := case
      when v_before > p_held_since - interval '30 days'
        then v_before - greatest(c_shortest_step, (p_held_since - v_before) / 20, (v_before - clock_timestamp()) / 2)
      else '-infinity'
    end;
    perform mdm._note_job(j, p_is_new_to_key => true) from mdm._jobs_below_floors(v_since, v_before) j;
    v_before := v_since;
    exit when v_before = '-infinity' or clock_timestamp() > c_deadline;
  end loop;
  return nullif(v_before, '-infinity');
end
$$;

comment on function mdm._recheck_floors(timestamptz, timestamptz) is
  'Writes notes for hidden jobs before a time. Returns how far back it has come, or NULL when it is done. Private.';
