-- The room of a kind: how many more of its jobs the batch may have. A kind with max_running or max_rate (its lanes are
-- is_capped) has room for its free slots and tokens. Any other kind has unlimited room, unless the claim closes it.
--
-- _lock_next_jobs passes the rooms from call to call, starting with '{}', and only this file looks inside. They are
-- {kind: number of jobs}, and a kind without an entry is not capped or has not won a place yet.
--
-- Locks the rows of aa_job_lock for the limits of those kinds.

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

-- Inlined, like the next two.
create or replace function mdm._use_room(p_rooms jsonb, p_lane mdm._claim_lane, p_jobs int)
returns jsonb
language sql
stable
parallel safe
as $$
  select p_rooms || jsonb_build_object(p_lane.job_kind, (p_rooms -> p_lane.job_kind)::bigint - p_jobs);
$$;

comment on function mdm._use_room(jsonb, mdm._claim_lane, int) is
  'The rooms after the batch has taken this many jobs from a capped lane. Private.';

create or replace function mdm._close_room(p_rooms jsonb, p_lane mdm._claim_lane)
returns jsonb
language sql
stable
parallel safe
as $$
  select p_rooms || jsonb_build_object(p_lane.job_kind, 0);
$$;

comment on function mdm._close_room(jsonb, mdm._claim_lane) is
  'The rooms with none left for the kind of this lane, whether or not it is capped. Private.';

create or replace function mdm._is_out_of_room(p_rooms jsonb, p_lane mdm._claim_lane)
returns boolean
language sql
immutable
parallel safe
as $$
  select ((p_rooms -> p_lane.job_kind)::bigint <= 0) is true;
$$;

comment on function mdm._is_out_of_room(jsonb, mdm._claim_lane) is
  'Whether the batch may have no more jobs from this lane. Private.';
