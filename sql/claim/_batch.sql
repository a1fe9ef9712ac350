-- Builds the batch of a claim from its lanes. Locks jobs and limits, and writes aa_job to park and to retire jobs.

-- The jobs after the cut stay locked until the claim commits.
create or replace function mdm._trim_at_isolated_job(p_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select coalesce(array_agg(r.id), '{}')
    from (
      select j.id,
        row_number() over so_far as place,
        count(*) filter (where j.run_alone) over so_far as isolated
      from mdm.aa_job j
      where j.id = any (p_ids)
      window so_far as (order by j.priority, j.available_at, j.id rows unbounded preceding)) r
    where r.isolated = 0
      or r.place = 1);
end
$$;

comment on function mdm._trim_at_isolated_job(bigint[]) is
  'The jobs before the first isolated (run_alone) one, or that job by itself if it comes first. Private.';

-- The shortcut for the usual claim, which has one lane and so needs no peek.
create or replace function mdm._lock_single_lane(
  p_lane mdm._lane,
  p_limit int,
  p_excluded_ids bigint[],
  p_now timestamptz,
  out o_ids bigint[],
  out o_has_lock_key boolean,
  out o_is_complete boolean)
returns record
language plpgsql
as $$
declare
  v_locked record;
  v_superseded_ids bigint[];
begin
  v_locked := mdm._lock_oldest(p_lane, p_limit, p_excluded_ids, p_now);
  o_ids := v_locked.o_ids;
  o_has_lock_key := v_locked.o_has_lock_key;
  if v_locked.o_has_idempotency_key then
    v_superseded_ids := array(select mdm._retire_superseded(o_ids, null));
    o_ids := mdm._array_except(o_ids, v_superseded_ids);
  end if;
  if v_locked.o_has_isolated and cardinality(o_ids) > 0 then
    o_ids := mdm._trim_at_isolated_job(o_ids);
    o_is_complete := true;
  else
    o_is_complete := cardinality(o_ids) = p_limit or (v_locked.o_exhausted and p_lane.floored);
  end if;
end
$$;

comment on function mdm._lock_single_lane(mdm._lane, int, bigint[], timestamptz) is
  'Locks the next jobs of a claim''s only lane, and retires the superseded ones. Returns the ids, whether any has a '
  'lock key, and whether the claim need look no further. Private.';

-- Each round divides what is still wanted among the lanes, and locks it. An exhausted lane gives way to the next
-- priority of its kind.
create or replace function mdm._lock_next_jobs(
  p_lanes mdm._lane[],
  p_capped_kinds text[],
  p_fair_kinds text[],
  p_limit int,
  p_excluded_ids bigint[],
  p_now timestamptz,
  out o_ids bigint[],
  out o_has_lock_key boolean,
  out o_kinds text[])
returns record
language plpgsql
as $$
declare
  v_single record;
  v_lanes mdm._lane[];
  v_lane mdm._lane;
  v_peek record;
  v_share int;
  v_has_room boolean;
  v_locked record;
  v_superseded_ids bigint[];
  v_is_exhausted boolean;
  v_has_isolated boolean;
  v_kept mdm._lane[];
  v_to_advance mdm._lane[];
begin
  -- A batch from a tenant's lane needs the peek to notice an isolated job at the head.
  if cardinality(p_lanes) = 1
    and (p_lanes[1].tenant_id is null or p_limit = 1)
    and (p_lanes[1].job_kind = any (p_capped_kinds || p_fair_kinds)) is not true
  then
    v_single := mdm._lock_single_lane(p_lanes[1], p_limit, p_excluded_ids, p_now);
    o_ids := v_single.o_ids;
    o_has_lock_key := v_single.o_has_lock_key;
    o_kinds := array[p_lanes[1].job_kind];
    if v_single.o_is_complete then
      return;
    end if;
  else
    o_ids := array[]::bigint[];
    o_has_lock_key := false;
  end if;

  v_lanes := p_lanes;
  v_has_isolated := false;
  while cardinality(v_lanes) > 0 loop
    v_peek := mdm._peek_lanes(v_lanes, p_limit - cardinality(o_ids), p_excluded_ids || o_ids, p_now);
    exit when v_peek.o_isolated and cardinality(o_ids) > 0;

    v_kept := array[]::mdm._lane[];
    v_to_advance := array[]::mdm._lane[];
    for i in 1 .. cardinality(v_lanes) loop
      v_lane := v_lanes[i];
      v_share := cardinality(array_positions(v_peek.o_lane_nos, i));
      v_is_exhausted := v_lane.priority is not distinct from v_peek.o_exhausted_priority;
      -- Only now, so that a claim that is busy with other kinds does not hide this one from other workers.
      if v_share > 0 and v_lane.job_kind = any (p_capped_kinds) then
        v_has_room := mdm._try_lock_kind_capacity(v_lane.job_kind);
        continue when not v_has_room;  -- which drops the lane
      end if;
      if v_share > 0 then
        -- An isolated job does not wait for its tenant's turn: until it has run, all claims are cut to one job.
        if v_lane.job_kind = any (p_fair_kinds) and v_lane.tenant_id is null and not v_peek.o_isolated then
          v_locked := mdm._lock_round_robin(v_lane, v_share, p_excluded_ids || o_ids, p_now);
        else
          v_locked := mdm._lock_oldest(v_lane, v_share, p_excluded_ids || o_ids, p_now);
        end if;
        o_ids := o_ids || v_locked.o_ids;
        o_kinds := o_kinds || v_lane.job_kind;
        o_has_lock_key := o_has_lock_key or v_locked.o_has_lock_key;
        v_has_isolated := v_has_isolated or v_peek.o_isolated or v_locked.o_has_isolated;
        v_is_exhausted := v_locked.o_exhausted or (v_is_exhausted and cardinality(v_locked.o_ids) = v_share);
        if v_locked.o_has_idempotency_key then
          v_superseded_ids := array(select mdm._retire_superseded(v_locked.o_ids, null));
          o_ids := mdm._array_except(o_ids, v_superseded_ids);
        end if;
      end if;
      if not v_is_exhausted then
        v_kept := v_kept || v_lane;
      elsif not v_lane.floored then
        v_to_advance := v_to_advance || v_lane;
      end if;
    end loop;
    exit when cardinality(o_ids) = p_limit or (v_has_isolated and cardinality(o_ids) > 0);

    v_lanes := v_kept;
    if cardinality(v_to_advance) > 0 then
      v_lanes := v_lanes || mdm._advance_lanes(v_to_advance, p_now);
    end if;
  end loop;

  if v_has_isolated and cardinality(o_ids) > 1 then
    o_ids := mdm._trim_at_isolated_job(o_ids);
  end if;
end
$$;

comment on function mdm._lock_next_jobs(mdm._lane[], text[], text[], int, bigint[], timestamptz) is
  'Locks the next p_limit jobs of the lanes, and retires the superseded jobs that it meets. Returns the ids, whether '
  'any has a lock key, and the kinds that it locked in. Private.';

-- If every job that it has locked must wait, it tries those behind them, twice as many each time.
create or replace function mdm._lock_batch(
  p_lanes mdm._lane[],
  p_kinds text[],
  p_limited_kinds text[],
  p_capped_kinds text[],
  p_fair_kinds text[],
  p_rated_kinds text[],
  p_limit int,
  p_now timestamptz,
  out o_ids bigint[],
  out o_limits jsonb)
returns record
language plpgsql
as $$
declare
  -- A claim does not see the jobs that arrive while it parks, and other tenants must not wait for one tenant's rate.
  c_largest_try constant int := case when p_rated_kinds && p_fair_kinds then 128 else 4096 end;
  v_size int := p_limit;
  v_excluded_ids bigint[] := array[]::bigint[];
  v_locked record;
  v_is_admitted boolean;
  v_admitted record;
begin
  loop
    v_locked := mdm._lock_next_jobs(p_lanes, p_capped_kinds, p_fair_kinds, v_size, v_excluded_ids, p_now);
    o_ids := v_locked.o_ids;
    if cardinality(o_ids) = 0
      or not (v_locked.o_has_lock_key or (v_locked.o_kinds && p_limited_kinds) is true or cardinality(o_ids) > p_limit)
    then
      return;
    end if;

    if v_locked.o_kinds[1] = any (p_rated_kinds)
      and v_locked.o_kinds[1] = all (v_locked.o_kinds)
      and not v_locked.o_has_lock_key
      and cardinality(o_ids) <= p_limit
    then
      v_is_admitted := mdm._try_admit_all(v_locked.o_kinds[1], o_ids);
      if v_is_admitted then
        o_limits := null;
        return;
      end if;
    end if;

    v_admitted := mdm._admit_jobs(o_ids, p_limit, p_kinds);
    o_ids := v_admitted.o_ids;
    o_limits := v_admitted.o_limits;
    if cardinality(o_ids) > 0 then
      return;
    end if;

    exit when v_size >= c_largest_try;
    v_size := least(2 * v_size, c_largest_try);
    -- Parked jobs have left their lanes. The others are still there, because another claim has their limit locked.
    v_excluded_ids := v_excluded_ids || array(
      select j.id
      from mdm.aa_job j
      where j.id = any (v_locked.o_ids)
        and j.available_at < mdm._parked());
  end loop;

  -- That is enough work for one claim. Idle runners come back at once, and continue behind the parked jobs.
  perform mdm._notify_runners(k.job_kind) from unnest(p_kinds) k (job_kind);
end
$$;

comment on function mdm._lock_batch(mdm._lane[], text[], text[], text[], text[], text[], int, timestamptz) is
  'Locks up to p_limit jobs of the lanes that may run now. Returns what _admit_jobs returns. Private.';
