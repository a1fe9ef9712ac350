-- Chooses and locks the jobs of a claim. Start reading at _choose_jobs, the last function.
--
-- The order: of the jobs that may run, the next is the one with the lowest priority number, then the earliest due time,
-- then the lowest id. A job may run if it is due and has not expired, its kind is not paused, and:
--   - its kind has a free slot and a token (max_running, max_rate),
--   - its lock key is free and it is the key's first job: in this order, or by id under strict_order (_next_of_key),
--   - its tenant has a free slot and a token in the kind.
-- A fair kind wins its places in a batch by this order too, but its tenants then take turns in filling those places, in
-- the order of their IDs (_turns.sql). On a lock key, jobs that are not due, dead, or of a paused or unserved kind are
-- skipped. But no job of any kind overtakes an older one with strict_order, until that is done, cancelled or discarded.
--
-- _lock_next_jobs locks the next due jobs in this order, as far as their kinds have room. _choose_jobs passes these
-- candidates to _admit_jobs, which parks those that must wait for a lock key or tenant limit, and then asks for more. A
-- paused kind has no lanes, so it never gets here. Only this file and its helpers choose jobs. A parked job is woken
-- with its original due time, so it keeps its position.
--
-- Locks jobs and limits, and writes aa_job to park, retire and expire jobs, and aa_job_bucket to take tokens.

-- Decides how many of the next p_limit jobs come from each lane. Only the lanes with the lowest priority number
-- compete. Their jobs are merged by due time, and the result has one lane number for each job: {1,2,1} means two jobs
-- from the first lane and one from the second. If only one lane competes, it gets all the places, and no job is read.
--
-- This takes no locks, because locking p_limit jobs in every lane would hide the unused ones from other claims.
create or replace function mdm._divide_places(
  p_lanes mdm._claim_lane[],
  p_limit int,
  p_taken_ids bigint[],
  p_skipped jsonb,
  out o_lane_nos int[],
  out o_is_isolated boolean,
  out o_exhausted_priority bigint)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  v_priority bigint := p_lanes[1].priority;
  v_lane_nos int[] := array[1];
  v_isolated_at int;
begin
  if cardinality(p_lanes) > 1 then
    select l.priority, array_agg(l.ordinality)
    into v_priority, v_lane_nos
    from unnest(p_lanes) with ordinality l
    group by l.priority
    order by l.priority
    limit 1;
  end if;
  if cardinality(v_lane_nos) = 1 then
    o_is_isolated := (p_lanes[v_lane_nos[1]]).starts_alone;
    o_lane_nos := array_fill(v_lane_nos[1], array[case when o_is_isolated then 1 else p_limit end]);
    return;
  end if;

  select coalesce(array_agg(n.lane_no::int), '{}'), array_position(array_agg(n.run_alone), true)
  into o_lane_nos, v_isolated_at
  from (
    select l.ordinality as lane_no, j.run_alone
    from unnest(p_lanes) with ordinality l
    cross join lateral (
      select a.id, a.available_at, a.run_alone
      from mdm._jobs_of_lane(l.job_kind, l.tenant_id, l.priority, l.times) a
      where a.id <> all (p_taken_ids)
        and not mdm._is_skipped(p_skipped, a.tenant_id, l.job_kind, a.lock_key)
      limit p_limit) j
    where l.priority = v_priority
    order by j.available_at, j.id
    limit p_limit) n;
  o_is_isolated := v_isolated_at is not distinct from 1;
  if v_isolated_at is not null then
    o_lane_nos := o_lane_nos[:v_isolated_at];
  elsif cardinality(o_lane_nos) < p_limit then
    o_exhausted_priority := v_priority;
  end if;
end
$$;

comment on function mdm._divide_places(mdm._claim_lane[], int, bigint[], jsonb) is
  'For each of the next p_limit jobs at the best priority, the position of its lane in p_lanes; they end with an '
  'isolated job. o_is_isolated: that is the first. o_exhausted_priority: set if those lanes have no more. Private.';

-- Applies max_running and max_rate to the result of _divide_places: a kind keeps only as many places as it has free
-- slots and tokens. The first time that a kind wins a place, this locks the kind's limit and counts its room, which
-- io_rooms remembers for later passes. Locking the limit any earlier would let a claim that fills up with other kinds
-- keep other workers from claiming this kind.
create or replace function mdm._fit_places(
  p_lanes mdm._claim_lane[],
  p_taken_ids bigint[],
  p_ahead int,
  inout io_lane_nos int[],
  inout io_rooms jsonb,
  out o_cut_kinds text[])
returns record
language plpgsql
as $$
declare
  v_kind record;
  v_room bigint;
begin
  for v_kind in
    select (p_lanes[n.lane_no]).job_kind, count(*) as places
    from unnest(io_lane_nos) n (lane_no)
    where (p_lanes[n.lane_no]).is_capped
    group by 1
  loop
    v_room := (io_rooms -> v_kind.job_kind)::bigint;
    if v_room is null then
      v_room := mdm._try_lock_kind_slots(v_kind.job_kind, p_taken_ids, p_ahead);
      io_rooms := io_rooms || jsonb_build_object(v_kind.job_kind, v_room);
    end if;
    continue when v_kind.places <= v_room;
    o_cut_kinds := o_cut_kinds || v_kind.job_kind;
    io_lane_nos := array(
      select r.lane_no
      from (
        select n.lane_no, n.is_own, count(*) filter (where n.is_own) over (rows unbounded preceding) as own_places
        from (select u.lane_no, (p_lanes[u.lane_no]).job_kind = v_kind.job_kind from unnest(io_lane_nos) u (lane_no))
          n (lane_no, is_own)) r
      where not r.is_own
        or r.own_places <= v_room);
  end loop;
end
$$;

comment on function mdm._fit_places(mdm._claim_lane[], bigint[], int, int[], jsonb) is
  'Takes away the places for which a kind with max_running or max_rate has no room, and names those kinds. io_rooms is '
  '{kind: how many more jobs it may have}. Private.';

-- A claim that names tenants has a separate lane for each tenant. In a fair kind, the places that those lanes have won
-- are added up, so that the tenants can take turns in them. p_lane_nos is the result of _divide_places.
create or replace function mdm._pool_fair_lanes(
  p_lane mdm._claim_lane,
  p_lanes mdm._claim_lane[],
  p_lane_nos int[],
  out o_lanes mdm._claim_lane[],
  out o_places int)
returns record
language plpgsql
immutable
parallel safe
as $$
begin
  select array_agg(p_lanes[l.ordinality]), sum(cardinality(array_positions(p_lane_nos, l.ordinality::int)))
  into o_lanes, o_places
  from unnest(p_lanes) with ordinality l
  where l.job_kind = p_lane.job_kind
    and l.priority = p_lane.priority;
end
$$;

comment on function mdm._pool_fair_lanes(mdm._claim_lane, mdm._claim_lane[], int[]) is
  'The lanes with the kind and priority of p_lane, and how many places they have won together. Private.';

-- Cancels the expired jobs among those that a claim has just locked, and removes them from io_ids. Expired jobs tend to
-- come in runs, as after an outage, so finding one also cancels up to c_most_expired others, of any kind. If even more
-- are left, the caller stops claiming this kind, so that the run delays no other kind. Idle runners are notified, and
-- their claims cancel the rest.
create or replace function mdm._cancel_expired_candidates(
  p_job_kind text,
  p_now timestamptz,
  inout io_ids bigint[],
  out o_has_expired boolean,
  out o_has_more boolean)
returns record
language plpgsql
as $$
declare
  c_most_expired constant int := 500;
  v_expired_ids bigint[];
  v_overdue record;
begin
  o_has_expired := false;
  o_has_more := false;
  v_expired_ids := mdm._expire_locked(io_ids, p_now);
  if v_expired_ids <> '{}' then
    io_ids := mdm._array_except(io_ids, v_expired_ids);
    o_has_expired := true;
    v_overdue := mdm._expire_overdue(c_most_expired, p_now);
    if v_overdue.o_has_more then
      o_has_more := true;
      perform mdm._notify_runners(p_job_kind);
    end if;
  end if;
end
$$;

comment on function mdm._cancel_expired_candidates(text, timestamptz, bigint[]) is
  'Cancels those of the locked jobs that have expired, and returns the others. Also returns whether any had expired, '
  'and whether more expired jobs are left than one claim cancels. Private.';

-- Locks the next jobs in the claim's order, without yet checking their lock keys or tenant limits. Each pass divides
-- the batch's remaining places among the lanes, and locks that many jobs in each lane. Another pass is needed if a lane
-- had too few jobs, or if some were locked by other claims, superseded or expired.
--
-- p_kept_ids are jobs that an earlier round of _choose_jobs has chosen, and p_skipped names the lock keys and tenant
-- limits whose jobs are left out. io_last_turns has the tenant that each fair lane served last.
create or replace function mdm._lock_next_jobs(
  p_lanes mdm._claim_lane[],
  p_limit int,
  p_ahead int,
  p_kept_ids bigint[],
  p_skipped jsonb,
  p_now timestamptz,
  inout io_last_turns jsonb,
  out o_ids bigint[],
  out o_may_wait boolean,
  out o_are_all boolean,
  out o_may_expire boolean,
  out o_has_expired boolean)
returns record
language plpgsql
as $$
declare
  c_wanted constant int := p_limit + p_ahead;
  v_lanes mdm._claim_lane[] := p_lanes;
  v_next_lanes mdm._claim_lane[];
  v_lane mdm._claim_lane;
  v_has_cap boolean := false;
  v_rooms jsonb := '{}'::jsonb;  -- {kind: how many more of its jobs the batch may have}; no entry means no limit
  v_places record;
  v_fitted record;
  v_lane_nos int[];
  v_cut_kinds text[];
  v_pool mdm._claim_lane[];
  v_pooling record;
  v_pooled jsonb;  -- {fair kind that this pass has served: whether its lanes are exhausted}
  v_share int;  -- the places of the current lane, or of its pool
  v_locked record;
  v_ids bigint[];
  v_expiry record;
  v_is_exhausted boolean;
  v_has_isolated boolean := false;
begin
  o_ids := p_kept_ids;
  o_may_wait := p_kept_ids <> '{}';
  o_are_all := true;
  o_has_expired := false;
  foreach v_lane in array p_lanes loop
    v_has_cap := v_has_cap or v_lane.is_capped;
  end loop;

  while cardinality(v_lanes) > 0 and cardinality(o_ids) < c_wanted and not (v_has_isolated and o_ids <> '{}') loop
    -- 1. Give each remaining place to a lane, and take back those for which its kind has no room.
    v_places := mdm._divide_places(v_lanes, c_wanted - cardinality(o_ids), o_ids, p_skipped);
    exit when v_places.o_is_isolated and o_ids <> '{}';
    v_lane_nos := v_places.o_lane_nos;
    if v_has_cap then
      v_fitted := mdm._fit_places(v_lanes, o_ids, p_ahead, v_lane_nos, v_rooms);
      v_lane_nos := v_fitted.io_lane_nos;
      v_rooms := v_fitted.io_rooms;
      v_cut_kinds := v_fitted.o_cut_kinds;
    end if;

    v_next_lanes := array[]::mdm._claim_lane[];
    v_pooled := '{}'::jsonb;
    for i in 1 .. cardinality(v_lanes) loop
      -- 2. Count this lane's places. In a fair kind, the first lane with a place acts for the lanes of all tenants.
      v_lane := v_lanes[i];
      v_pool := array[v_lane];
      v_share := cardinality(array_positions(v_lane_nos, i));
      v_is_exhausted := v_lane.priority is not distinct from v_places.o_exhausted_priority
        and (v_lane.job_kind = any (v_cut_kinds)) is not true;
      if v_lane.is_fair and v_lane.tenant_id is not null and v_share > 0 and not v_places.o_is_isolated then
        if v_pooled ? v_lane.job_kind then
          v_share := 0;
          v_is_exhausted := coalesce((v_pooled -> v_lane.job_kind)::boolean, v_is_exhausted);
        else
          v_pooling := mdm._pool_fair_lanes(v_lane, v_lanes, v_lane_nos);
          v_pool := v_pooling.o_lanes;
          v_share := v_pooling.o_places;
        end if;
      end if;

      if v_share > 0 then
        -- 3. Lock that many jobs, by turns or oldest first. An isolated job (run_alone) does not wait for its tenant's
        -- turn, because every claim would be cut to one job until it has run.
        if v_lane.is_fair and not v_places.o_is_isolated and (v_lane.tenant_id is null or cardinality(v_pool) > 1) then
          v_locked := mdm._lock_round_robin(v_pool, v_share, o_ids, p_skipped, io_last_turns);
          io_last_turns := v_locked.io_last_turns;
          v_pooled := v_pooled || jsonb_build_object(v_lane.job_kind, v_is_exhausted or v_locked.o_exhausted);
        else
          v_locked := mdm._lock_oldest(v_lane, v_share, o_ids, p_skipped);
        end if;

        -- 4. Add them to the batch, except those that are superseded or have expired.
        v_ids := v_locked.o_ids;
        if v_locked.o_has_idempotency_key then
          v_ids := mdm._array_except(v_ids, array(select mdm._retire_superseded(v_ids, null)));
        end if;
        if v_locked.o_may_expire then
          o_may_expire := true;
          v_expiry := mdm._cancel_expired_candidates(v_lane.job_kind, p_now, v_ids);
          v_ids := v_expiry.io_ids;
          o_has_expired := o_has_expired or v_expiry.o_has_expired;
          if v_expiry.o_has_more then
            v_rooms := v_rooms || jsonb_build_object(v_lane.job_kind, 0);
          end if;
        end if;
        o_ids := o_ids || v_ids;
        o_may_wait := o_may_wait or v_locked.o_has_lock_key or v_lane.is_limited;
        v_has_isolated := v_has_isolated or v_locked.o_has_isolated;
        v_is_exhausted := v_is_exhausted or v_locked.o_exhausted;
        if v_lane.is_capped then
          v_rooms := v_rooms
            || jsonb_build_object(v_lane.job_kind, (v_rooms -> v_lane.job_kind)::bigint - cardinality(v_ids));
        end if;
      end if;

      -- 5. Drop the lane if its kind is full, and keep it if it has more jobs. An exhausted lane moves on to the next
      -- priority of its stretch. A lane with a floor covers only one priority, so it is dropped instead.
      if (v_rooms -> v_lane.job_kind)::bigint <= 0 then
        o_are_all := false;
      elsif not v_is_exhausted then
        v_next_lanes := v_next_lanes || v_lane;
      elsif not v_lane.is_floored then
        v_lane.priority := v_lane.priority + 1;
        v_next_lanes := v_next_lanes || mdm._first_due_lane(v_lane, p_now);
      end if;
    end loop;
    v_lanes := v_next_lanes;
  end loop;

  o_are_all := o_are_all and cardinality(v_lanes) = 0 and not v_has_isolated;
  if v_has_isolated and cardinality(o_ids) > 1 then
    o_ids := mdm._trim_at_isolated_job(o_ids);
  end if;
end
$$;

comment on function mdm._lock_next_jobs(mdm._claim_lane[], int, int, bigint[], jsonb, timestamptz, jsonb) is
  'Locks the next p_limit jobs of the lanes, counting p_kept_ids, and p_ahead more whatever room their kinds have. '
  'Retires the superseded jobs that it meets, and cancels the expired ones. Returns the ids, whether any has a lock '
  'key or limit to check, whether they are all the due jobs, and whether any can expire or has expired. Private.';

-- Finds the kinds with so many due jobs that a claim could not scan past them within its statement_timeout.
-- _choose_jobs leaves those kinds out. Otherwise the claim would time out, its parking would be rolled back, and every
-- later claim would meet the same backlog and time out too.
create or replace function mdm._kinds_too_long_to_read(p_job_kinds text[], p_now timestamptz)
returns text[]
language plpgsql
stable
parallel safe
as $$
declare
  c_jobs_per_second constant int := 100000;
  c_most_jobs constant bigint := c_jobs_per_second * date_part('epoch', mdm._statement_timeout());
  c_times constant tstzmultirange := mdm._times_until(p_now);
begin
  return array(
    select k.job_kind
    from unnest(p_job_kinds) k (job_kind)
    where c_most_jobs is not null
      and (select true from mdm._unparked_jobs(k.job_kind, c_times) offset c_most_jobs limit 1));
end
$$;

comment on function mdm._kinds_too_long_to_read(text[], timestamptz) is
  'Those of the kinds that have over 100,000 due jobs for each second of the statement_timeout. Private.';

-- Builds a claim's batch in rounds. Each round locks the next candidates, and _admit_jobs parks those that are blocked
-- by a lock key or tenant limit. If the batch is then short, another round picks from the front of the lanes again,
-- where the parked jobs no longer are. Plain jobs need one round and no admission. If another claim has the lock of a
-- key or tenant limit, later rounds skip its jobs.
--
-- If candidates are blocked in the second round too, every other round is a "look-ahead" (v_ahead > 0). It locks extra
-- candidates, four times as many each time, and parks the blocked ones, so that the claim gets past a blocked backlog
-- in few rounds. A look-ahead does not change the batch.
--
-- Two bounds leave the rest of a large backlog to the next claims, so that parking does not delay the jobs that can
-- run:
--   - After v_most_parked blocked jobs, it stops parking for the keys and tenants seen so far. It skips their remaining
--     jobs instead, which is much cheaper.
--   - After checking v_most_checks different keys and tenants, each of which costs far more than parking a job, it
--     returns the jobs that it has. If it has none, it drops the kinds whose jobs it parked and tries the others. A
--     caller that does not keep polling may take an empty claim as the end of its work, so for that caller the bound is
--     higher until there is a job to return.
create or replace function mdm._choose_jobs(
  p_lanes mdm._claim_lane[],
  p_kinds text[],
  p_limit int,
  p_now timestamptz,
  p_keeps_polling boolean,
  out o_ids bigint[],
  out o_limits jsonb,
  out o_may_expire boolean,
  out o_has_expired boolean,
  out o_is_cut_short boolean)
returns record
language plpgsql
as $$
declare
  c_most_rounds constant int := 20;
  c_most_cuts constant int := 3;
  c_few_checks constant int := 100;
  c_most_ahead constant int := 1024;
  -- The most jobs to park: 4,096, or one for each millisecond of the statement_timeout if that is fewer.
  c_budget constant int := least(4096, 1000 * date_part('epoch', mdm._statement_timeout()));
  v_most_parked int := c_budget;
  v_most_checks int;
  v_checks int;
  v_passed int := 0;  -- jobs that look-aheads have admitted beyond p_limit, which this claim does not take
  v_lanes mdm._claim_lane[] := p_lanes;
  v_ahead_lanes mdm._claim_lane[];
  v_counted int := 0;  -- how many of v_parked_ids have been added to the next two arrays
  v_parked_limits text[];
  v_parked_kinds text[];
  v_dropped_kinds text[];
  v_cuts int := 0;  -- how often v_most_checks was reached
  v_is_reading_past boolean := false;
  v_has_rate boolean := false;
  v_is_limited boolean := false;
  v_has_turns boolean := false;
  v_lane mdm._claim_lane;
  v_ahead int := 0;
  v_last_ahead int := 4;
  v_next record;
  v_admitted record;
  v_admitted_ids bigint[] := array[]::bigint[];
  v_parked_ids bigint[] := array[]::bigint[];
  v_waiting int := 0;  -- blocked jobs so far: parked, or left out because another claim has locked their limit
  v_kept_ids bigint[] := array[]::bigint[];  -- admitted jobs that later rounds keep, even if their limit is skipped
  v_kept_turns jsonb;
  v_turns jsonb;
  v_skipped jsonb;  -- the lock keys and tenant limits whose jobs are left out; see _is_skipped
begin
  foreach v_lane in array p_lanes loop
    v_has_rate := v_has_rate or v_lane.has_rate;
    v_is_limited := v_is_limited or v_lane.is_limited;
    v_has_turns := v_has_turns or (v_lane.is_limited and v_lane.is_fair);
    -- Park fewer jobs in a fair kind with a rate. A claim does not see the jobs that arrive while it is parking, and
    -- other tenants' new jobs must not be delayed by the backlog of one rate-limited tenant.
    v_most_parked := least(v_most_parked, case when v_lane.has_rate and v_lane.is_fair then 512 end);
  end loop;

  for v_round in 1 .. c_most_rounds loop
    -- 1. Lock candidates. If none has a lock key or limit to check, they are the batch.
    v_next := mdm._lock_next_jobs(case when v_ahead > 0 then v_ahead_lanes else v_lanes end,
      p_limit, v_ahead, v_kept_ids, v_skipped, p_now, v_kept_turns);
    if v_next.o_may_expire then
      o_may_expire := true;
      o_has_expired := o_has_expired is true or v_next.o_has_expired;
    end if;
    if v_ahead = 0 then
      o_ids := v_next.o_ids;
      v_turns := v_next.io_last_turns;
      exit when o_ids = '{}' or not v_next.o_may_wait;
    end if;

    -- 2. Park the blocked candidates. The claim is done if none was blocked, or no other job is due.
    v_admitted := mdm._admit_jobs(v_next.o_ids, v_admitted_ids, p_kinds);
    v_admitted_ids := v_admitted.o_ids;
    v_parked_ids := v_parked_ids || v_admitted.o_parked_ids;
    v_waiting := v_waiting + cardinality(v_next.o_ids) - cardinality(v_admitted_ids);
    if v_has_turns and v_admitted.o_parked_ids <> '{}' and not v_next.o_are_all and v_waiting < v_most_parked then
      v_waiting := v_waiting + mdm._park_jobs_behind(v_admitted.o_parked_ids, v_most_parked - v_waiting, p_now);
    end if;
    v_skipped := mdm._add_names(v_skipped, v_admitted.o_busy_limits);
    if v_ahead > 0 then
      v_passed := v_passed + greatest(cardinality(v_admitted_ids) - p_limit, 0);
      v_ahead := 0;
      continue;
    end if;

    o_ids := v_admitted_ids;
    exit when cardinality(o_ids) = cardinality(v_next.o_ids) or v_next.o_are_all;

    -- 3. The batch is short. Count the keys and tenants checked so far, and plan the next round: stop at one of the two
    -- bounds, or look ahead.
    select v_parked_limits || array_agg(distinct j.limited_by) filter (where j.is_new),
      array(select distinct unnest(v_parked_kinds || array_agg(distinct j.job_kind)))
    into v_parked_limits, v_parked_kinds
    from (
      select p.limited_by, p.job_kind, p.limited_by not in (select unnest(v_parked_limits)) as is_new
      from mdm.aa_job p
      where p.id = any (v_parked_ids[v_counted + 1:])) j;
    v_counted := cardinality(v_parked_ids);
    v_checks := cardinality(v_parked_limits) + v_passed;
    v_most_checks := case when p_keeps_polling or o_ids <> '{}' then least(c_few_checks, c_budget) else c_budget end;

    if v_checks >= v_most_checks then
      v_cuts := v_cuts + 1;
      exit when o_ids <> '{}' or v_cuts = c_most_cuts;
      v_dropped_kinds := v_parked_kinds;
    elsif v_waiting >= v_most_parked then
      v_kept_ids := o_ids;
      v_kept_turns := v_turns;
      v_skipped := mdm._add_names(v_skipped, v_parked_limits);
      if not v_is_reading_past then
        v_dropped_kinds := mdm._kinds_too_long_to_read(v_parked_kinds, p_now);
        v_is_reading_past := true;
      end if;
    elsif v_round > 1 then
      -- The last term estimates how many more jobs would reach v_most_checks, from the jobs per limit seen so far.
      v_last_ahead := least(4 * greatest(v_last_ahead, p_limit), c_most_ahead, v_most_parked - v_waiting,
        (v_most_checks - v_checks) * (v_counted + v_passed) / v_checks);
      v_ahead := v_last_ahead;
      -- Leave out a kind with max_running or max_rate, unless some of its jobs were parked. Such a kind can have a long
      -- backlog that needs no parking, and every claim would check those jobs again.
      v_ahead_lanes := array(
        select l from unnest(v_lanes) l where not l.is_capped or l.job_kind = any (v_parked_kinds));
    end if;
    if v_dropped_kinds <> '{}' then
      v_lanes := array(select l from unnest(v_lanes) l where l.job_kind <> all (v_dropped_kinds));
    end if;
  end loop;

  o_is_cut_short := v_cuts > 0 or (v_waiting >= v_most_parked and v_parked_ids <> '{}');
  if o_is_cut_short then
    -- Ask this worker and idle runners to claim again at once, so that they park the rest.
    perform set_config('mdm.claim_again', 'park', true);
    perform mdm._notify_runners(k.job_kind) from unnest(p_kinds) k (job_kind);
  end if;
  if v_turns is not null then
    perform mdm._remember_turns(v_turns);
  end if;
  if v_has_rate then
    perform mdm._take_tokens(o_ids || v_parked_ids, o_ids);
  end if;
  if v_is_limited and o_ids <> '{}' then
    o_limits := mdm._limits_to_run_under(o_ids);
  end if;
end
$$;

comment on function mdm._choose_jobs(mdm._claim_lane[], text[], int, timestamptz, boolean) is
  'Locks the next p_limit jobs that may run, and takes their tokens. Also returns, as {id: name}, the tenant or kind '
  'limit that each counts against, whether any job that it met can expire or has expired, and whether it left jobs '
  'to park. Private.';
