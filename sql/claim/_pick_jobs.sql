-- Chooses and locks the jobs of a claim (D16): looks in which lanes the next ones stand, locks them there, and looks again until it has
-- enough or no lane is left. A lane that gives less than it was asked for has nothing left that is free; the next of its kind follows.
create or replace function mdm._pick_jobs(
  p_kinds text[],
  p_tenant_ids uuid[],
  p_limit int,
  p_floor jsonb,
  p_now timestamptz,
  p_passed bigint[],
  out o_ids bigint[],
  out o_limited boolean)
returns record
language plpgsql
as $$
declare
  v_first record := mdm._first_lanes(p_kinds, p_tenant_ids, p_floor, p_now);
  v_lanes mdm._lane[] := v_first.o_lanes;
  v_look record;
  v_got record;
  v_wanted int;
  v_share int;
  v_short boolean;
  v_open mdm._lane[];
  v_done mdm._lane[];
  v_alone boolean;
begin
  o_ids := array[]::bigint[];
  o_limited := false;
  -- the only lane needs no look, unless it is that of a tenant, or tenants take turns: a job that runs alone goes before them
  if cardinality(v_lanes) = 1 and (p_limit = 1 or (v_lanes[1].tenant_id is null and v_first.o_fair is null)) then
    v_got := mdm._lock_lane(v_lanes[1], p_limit, p_passed, p_now, v_lanes[1].job_kind = any (v_first.o_fair));
    o_ids := v_got.o_ids;
    o_limited := v_got.o_limited or coalesce(v_lanes[1].job_kind = any (v_first.o_limited), false);
    v_short := cardinality(o_ids) < p_limit;
    if v_got.o_keyed then
      o_ids := array(select u.id from unnest(o_ids) u (id) where u.id not in (select mdm._retire_superseded(v_got.o_ids, null)));
      -- one that runs alone hid the others
      v_short := v_short and cardinality(o_ids) > 0;
    end if;
    if v_got.o_alone and cardinality(o_ids) > 1 then
      o_ids := mdm._cut_before_alone(o_ids);
    end if;
    if cardinality(o_ids) = p_limit or (v_short and v_lanes[1].floored) or (v_got.o_alone and cardinality(o_ids) > 0) then
      return;
    end if;
  end if;

  while cardinality(v_lanes) > 0 loop
    v_wanted := p_limit - cardinality(o_ids);
    v_look := mdm._look(v_lanes, v_wanted, p_passed || o_ids, p_now);
    -- a job that runs alone is taken by itself when it stands at the head, else the batch ends before it (D3)
    v_alone := v_look.o_alone;
    exit when v_alone and cardinality(o_ids) > 0;

    v_open := array[]::mdm._lane[];
    v_done := array[]::mdm._lane[];
    for i in 1 .. cardinality(v_lanes) loop
      v_share := cardinality(array_positions(v_look.o_places, i));
      v_short := v_lanes[i].priority = v_look.o_priority and not v_look.o_alone and cardinality(v_look.o_places) < v_wanted;
      if v_share > 0 then
        -- a job that runs alone does not wait for its turn: until it has run everybody else comes alone too
        v_got := mdm._lock_lane(v_lanes[i], v_share, p_passed || o_ids, p_now, v_lanes[i].job_kind = any (v_first.o_fair) and not v_look.o_alone);
        -- one of several: the head of the lane runs alone, and others may be free behind it
        v_short := (v_short or cardinality(v_got.o_ids) < v_share) and (v_share = 1 or cardinality(v_got.o_ids) <> 1);
        v_alone := v_alone or v_got.o_alone;
        o_limited := o_limited or v_got.o_limited or coalesce(v_lanes[i].job_kind = any (v_first.o_limited), false);
        o_ids := o_ids || v_got.o_ids;
        if v_got.o_keyed then
          o_ids := array(select u.id from unnest(o_ids) u (id) where u.id not in (select mdm._retire_superseded(v_got.o_ids, null)));
        end if;
      end if;
      if not v_short then
        v_open := v_open || v_lanes[i];
      elsif not v_lanes[i].floored then
        v_done := v_done || v_lanes[i];
      end if;
    end loop;
    exit when cardinality(o_ids) >= case when v_alone then 1 else p_limit end;
    v_lanes := v_open;
    if cardinality(v_done) > 0 then
      v_lanes := v_lanes || mdm._next_lanes(v_done, p_now);
    end if;
  end loop;
  if v_alone and cardinality(o_ids) > 1 then
    o_ids := mdm._cut_before_alone(o_ids);
  end if;
end
$$;

comment on function mdm._pick_jobs(text[], uuid[], int, jsonb, timestamptz, bigint[]) is
  'The ids, locked, of the next jobs of a claim, except p_passed, and whether any has a lock key or its kind a limit. Private.';
