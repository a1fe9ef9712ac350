-- Locks the next jobs of a lane whose kind is fair: the tenants take turns, and the session remembers who was last. A claim of one job takes the
-- first of the next tenant, one of many jobs shares itself among a few tenants. Where a new round begins the job that has waited longest has a
-- turn too, whoever's it is: so have those that were enqueued before the kind was fair.
create or replace function mdm._lock_in_turn(
  p_lane mdm._lane,
  p_limit int,
  p_taken bigint[],
  p_now timestamptz,
  out o_ids bigint[],
  out o_alone boolean,
  out o_keyed boolean,
  out o_limited boolean)
returns record
language plpgsql
as $$
declare
  v_setting text := 'mdm.turn_' || md5(p_lane.job_kind || ' ' || p_lane.priority);
  v_last uuid := coalesce(nullif(current_setting(v_setting, true), '')::uuid, gen_random_uuid());
  v_wanted int := p_limit;
  v_turn record;
  v_before int;
begin
  o_ids := array[]::bigint[];
  loop
    v_before := v_wanted;
    v_turn := mdm._next_tenants(p_lane, v_last, v_wanted, p_now);
    if v_turn.o_anew is not false then
      o_ids := o_ids || (mdm._lock_lane(p_lane, 1 + (v_wanted - 1) / (1 + coalesce(cardinality(v_turn.o_due), 0)), p_taken || o_ids, p_now, false)).o_ids;
      v_wanted := p_limit - cardinality(o_ids);
      v_last := '00000000-0000-0000-0000-000000000000';
    end if;
    if v_wanted > 0 and v_turn.o_last is not null then
      v_last := v_turn.o_last;
      o_ids := o_ids || array(
        select l.id
        from unnest(v_turn.o_due) with ordinality d (turn_of, place)
        cross join lateral (
          select j.id
          from mdm.aa_job j
          where j.status = 'pending'
            and j.job_kind = p_lane.job_kind
            and j.priority = p_lane.priority
            and j.turn_of is not null
            and (j.turn_of, j.available_at) >= (d.turn_of, '-infinity')
            and (j.turn_of, j.available_at) <= (d.turn_of, p_now)
            and j.id <> all (p_taken || o_ids)
          order by j.turn_of, j.available_at, j.id
          limit v_wanted / cardinality(v_turn.o_due) + (d.place <= v_wanted % cardinality(v_turn.o_due))::int
          for update skip locked) l);
      v_wanted := p_limit - cardinality(o_ids);
    end if;
    exit when v_wanted = 0;
    if v_wanted = v_before or not v_turn.o_more then
      -- every tenant has had its turn: the rest goes by time
      o_ids := o_ids || (mdm._lock_lane(p_lane, v_wanted, p_taken || o_ids, p_now, false)).o_ids;
      exit;
    end if;
  end loop;
  perform set_config(v_setting, v_last::text, false);

  select coalesce(bool_or(j.run_alone), false), coalesce(bool_or(j.idempotency_key is not null), false),
    coalesce(bool_or(j.lock_key is not null), false)
  into o_alone, o_keyed, o_limited
  from mdm.aa_job j
  where j.id = any (o_ids);
end
$$;

comment on function mdm._lock_in_turn(mdm._lane, int, bigint[], timestamptz) is
  'Locks up to p_limit due jobs of a lane with skip locked, except p_taken, of one tenant after the other; answers as _lock_lane does. Private.';
