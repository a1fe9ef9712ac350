-- Keeps a claim within the limits that apply to a whole kind, for all tenants together. The "room" of a kind is its
-- remaining capacity: how many more of its jobs the claim's batch may have. For a kind with such a limit (a "capped"
-- kind, see _needs_room), that is as many as it has free slots and rate tokens for, but no more than its shared limit
-- allows. Any other kind has unlimited room, unless the claim sets it to zero with _close_room.
--
-- A "place" is a slot in the batch, and a "lane" is the due jobs of one kind at one priority. _divide_places gives
-- places to lanes, and _fit_places here takes back the places that exceed a kind's room.
--
-- The rooms are a JSON object, {name of a kind or shared limit: number of jobs}. _lock_next_jobs passes it from call to
-- call, starting with '{}', and only this file looks inside. A kind's entry is the room that is still left. A kind
-- without an entry is not capped, or has not won a place yet. A shared limit's entry is never reduced: it is the room
-- that the limit had for the whole batch.
--
-- Locks the rows of aa_job_lock for the limits of those kinds, and writes aa_job_member_turn.

-- Returns how many of the jobs in p_ids have one of the kinds in p_job_kinds.
create or replace function mdm._count_jobs_of(p_ids bigint[], p_job_kinds text[])
returns bigint
language plpgsql
stable
parallel safe
as $$
begin
  if p_ids = '{}' then
    return 0;
  end if;
  return (select count(*) filter (where j.job_kind = any (p_job_kinds)) from mdm._all_jobs j where j.id = any (p_ids));
end
$$;

-- Keeps the first p_room of the places that the kinds in p_job_kinds have won together, and removes their other places.
-- p_lane_nos is a result of _divide_places. o_cut_kinds are the kinds that have lost a place; NULL = none.
create or replace function mdm._cut_places(
  p_lanes mdm._claim_lane[],
  p_lane_nos int[],
  p_job_kinds text[],
  p_room bigint,
  out o_lane_nos int[],
  out o_cut_kinds text[])
returns record
language plpgsql
immutable
parallel safe
as $$
begin
  select coalesce(array_agg(r.lane_no) filter (where not r.is_own or r.own_places <= p_room), '{}'),
    array_agg(distinct (p_lanes[r.lane_no]).job_kind) filter (where r.is_own and r.own_places > p_room)
  into o_lane_nos, o_cut_kinds
  from (
    select n.lane_no, n.is_own, count(*) filter (where n.is_own) over (rows unbounded preceding) as own_places
    from (select u.lane_no, (p_lanes[u.lane_no]).job_kind = any (p_job_kinds) from unnest(p_lane_nos) u (lane_no))
      n (lane_no, is_own)) r;
end
$$;

-- Locks the limits of the given kinds, counts how many jobs each has room for, and adds those numbers to io_rooms.
-- A limit that already has an entry in io_rooms is not locked or counted again. o_limits has all the kinds' limits,
-- with each shared limit after its members (the kinds that share it).
--
-- Shared limits are locked before their members. If it is the turn of a member that this claim does not serve, the
-- shared limit gets no room, and this claim takes no lock for that limit or its members. Otherwise a concurrent claim
-- for that other member could find the limit locked, and miss its turn.
--
-- p_ahead is the number of extra candidates that the claim locks only to park the blocked ones (a look-ahead, see
-- _rounds.sql). They are never started, so they do not count against the room, and need not wait for a member's turn.
create or replace function mdm._lock_rooms(
  p_job_kinds text[],
  p_lanes mdm._claim_lane[],
  p_priority bigint,
  p_taken_ids bigint[],
  p_ahead int,
  inout io_rooms jsonb,
  out o_limits mdm._limit[])
returns record
language plpgsql
as $$
declare
  v_limit mdm._limit;
  v_is_shared boolean;
  v_room bigint;
begin
  -- _limits_of_kinds lists a shared limit before its members. The result has the opposite order.
  for v_limit in select l.* from mdm._limits_of_kinds(p_job_kinds) l loop
    o_limits := v_limit || o_limits;
    continue when io_rooms ? v_limit.name or io_rooms -> v_limit.lock_name = '0';
    v_is_shared := v_limit.name <> all (p_job_kinds);
    v_room := 0;
    if not (v_is_shared and p_ahead = 0 and mdm._is_another_members_turn(v_limit, p_lanes, p_priority)) then
      v_room := mdm._try_lock_kind_slots(v_limit);
    end if;
    if v_room > 0 then
      v_room := v_room + p_ahead
        - case when v_is_shared then 0 else mdm._count_jobs_of(p_taken_ids, v_limit.job_kinds) end;
    end if;
    io_rooms := io_rooms || jsonb_build_object(v_limit.name, v_room);
  end loop;
end
$$;

-- Removes from the result of _divide_places the places for which max_running or max_rate leaves no room. o_cut_kinds
-- are the kinds that have lost a place; NULL = none.
-- First, each kind keeps only as many places as it has free slots and tokens. Then the members of a shared limit
-- together keep only as many places as the shared limit has slots and tokens.
--
-- A kind's limits are locked the first time that the kind wins a place. If they were locked earlier, a claim that fills
-- its batch with other kinds would needlessly keep other workers from claiming this kind.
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
  c_kinds constant text[] := array(
    select distinct (p_lanes[n.lane_no]).job_kind
    from unnest(io_lane_nos) n (lane_no)
    where mdm._needs_room(p_lanes[n.lane_no]));
  c_priority constant bigint := (p_lanes[io_lane_nos[1]]).priority;
  v_locked record;
  v_limit mdm._limit;
  v_is_shared boolean;
  v_room bigint;
  v_cut record;
begin
  if c_kinds = '{}' then
    return;
  end if;
  v_locked := mdm._lock_rooms(c_kinds, p_lanes, c_priority, p_taken_ids, p_ahead, io_rooms);
  io_rooms := v_locked.io_rooms;
  foreach v_limit in array coalesce(v_locked.o_limits, '{}') loop
    v_is_shared := v_limit.name <> all (c_kinds);
    v_room := (io_rooms -> v_limit.name)::bigint;
    if v_is_shared then
      v_room := v_room - mdm._count_jobs_of(p_taken_ids, v_limit.job_kinds);
    end if;
    continue when v_room is null or cardinality(io_lane_nos) <= v_room;

    v_cut := mdm._cut_places(p_lanes, io_lane_nos, v_limit.job_kinds, v_room);
    io_lane_nos := v_cut.o_lane_nos;
    o_cut_kinds := o_cut_kinds || v_cut.o_cut_kinds;
    if v_is_shared and v_room <= 0 and v_cut.o_cut_kinds is not null then
      -- The shared limit has no room for these members, so this claim takes no more of their jobs. Enter them in the
      -- limit's queue (_member_turns.sql), unless the batch already has a job of this limit, which counts as their
      -- turn.
      io_rooms := io_rooms || (select jsonb_object_agg(k.job_kind, 0) from unnest(v_cut.o_cut_kinds) k (job_kind));
      perform mdm._store_member_turn(k.job_kind, p_had_turn => false, p_waits => true, p_priority => c_priority)
      from unnest(v_cut.o_cut_kinds) k (job_kind)
      where mdm._count_jobs_of(p_taken_ids, v_limit.job_kinds) = 0;
    end if;
  end loop;
end
$$;

-- Subtracts p_jobs, which the batch has taken from this lane, from the room of the lane's kind.
-- Inlined, like the next two functions.
create or replace function mdm._use_room(p_rooms jsonb, p_lane mdm._claim_lane, p_jobs int)
returns jsonb
language sql
stable
parallel safe
as $$
  select p_rooms
    || jsonb_build_object(p_lane.job_kind, coalesce((p_rooms -> p_lane.job_kind)::bigint, mdm._unlimited()) - p_jobs);
$$;

-- Sets the room of this lane's kind to zero, whether or not the kind has a limit.
create or replace function mdm._close_room(p_rooms jsonb, p_lane mdm._claim_lane)
returns jsonb
language sql
stable
parallel safe
as $$
  select p_rooms || jsonb_build_object(p_lane.job_kind, 0);
$$;

-- Returns whether the lane's kind has no room left, so that the batch may take no more jobs from the lane.
create or replace function mdm._is_out_of_room(p_rooms jsonb, p_lane mdm._claim_lane)
returns boolean
language sql
immutable
parallel safe
as $$
  select ((p_rooms -> p_lane.job_kind)::bigint <= 0) is true;
$$;
