-- Locks the due jobs of one lane, skipping those that other sessions have locked. The lanes are those of tenants that
-- the login may serve, so _lock_oldest can bypass the tenant policy.
--
-- _lock_oldest and _lock_round_robin return the same: the ids; whether any job is isolated (run_alone), has an
-- idempotency key or has a lock key; and whether the lane has no further job that can be locked.

create or replace function mdm._lock_oldest(
  p_lane mdm._lane,
  p_limit int,
  p_excluded_ids bigint[],
  p_now timestamptz,
  out o_ids bigint[],
  out o_has_isolated boolean,
  out o_has_idempotency_key boolean,
  out o_has_lock_key boolean,
  out o_exhausted boolean)
returns record
language plpgsql
as $$
begin
  if p_lane.tenant_id is null then
    -- An isolated job at the head is claimed by itself, so no other is locked.
    with wanted as (
      select case when p_limit = 1 then 1 else coalesce((
        select case when h.run_alone then 1 end
        from mdm._all_jobs h
        where h.status = 'pending'
          and h.job_kind = p_lane.job_kind
          and h.priority = p_lane.priority
          and h.available_at between p_lane.available_at and p_now
          and h.id <> all (p_excluded_ids)
        order by h.available_at, h.id
        limit 1), p_limit) end as jobs)
    select coalesce(array_agg(l.id), '{}'), bool_or(l.run_alone) is true, count(l.idempotency_key) > 0,
      count(l.lock_key) > 0, count(*) < (select w.jobs from wanted w)
    into o_ids, o_has_isolated, o_has_idempotency_key, o_has_lock_key, o_exhausted
    from (
      select j.id, j.run_alone, j.idempotency_key, j.lock_key
      from mdm._all_jobs j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.available_at between p_lane.available_at and p_now
        and j.id <> all (p_excluded_ids)
      order by j.available_at, j.id
      limit (select w.jobs from wanted w)
      for update of j skip locked) l;
  else
    select coalesce(array_agg(l.id), '{}'), bool_or(l.run_alone) is true, count(l.idempotency_key) > 0,
      count(l.lock_key) > 0, count(*) < p_limit
    into o_ids, o_has_isolated, o_has_idempotency_key, o_has_lock_key, o_exhausted
    from (
      select j.id, j.run_alone, j.idempotency_key, j.lock_key
      from mdm._all_jobs j
      where j.status = 'pending'
        and j.tenant_id is not null
        and (j.tenant_id, j.job_kind, j.priority, j.available_at)
          >= (p_lane.tenant_id, p_lane.job_kind, p_lane.priority, p_lane.available_at)
        and (j.tenant_id, j.job_kind, j.priority, j.available_at)
          <= (p_lane.tenant_id, p_lane.job_kind, p_lane.priority, p_now)
        and j.id <> all (p_excluded_ids)
      order by j.tenant_id, j.job_kind, j.priority, j.available_at, j.id
      limit p_limit
      for update skip locked) l;
  end if;
end
$$;

comment on function mdm._lock_oldest(mdm._lane, int, bigint[], timestamptz) is
  'Locks up to p_limit due jobs of a lane, oldest first. Private.';

-- Tenants take turns in the order of their ids, and the first follows the last. One probe leads from each to the next,
-- however many jobs it has.
create or replace function mdm._tenants_after(
  p_lane mdm._lane,
  p_last_tenant_id uuid,
  p_wanted int,
  p_now timestamptz,
  out o_due_tenant_ids uuid[],
  out o_last_tenant_id uuid,
  out o_wrapped boolean,
  out o_has_more boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_most_probes constant int := 50;
begin
  with recursive turn as (
    select p_last_tenant_id as turn_of, null::timestamptz as available_at, null::uuid as first, 0 as probes, 0 as due,
      false as wrapped
    union all
    select n.turn_of, n.available_at, coalesce(t.first, n.turn_of), t.probes + 1,
      t.due + (n.available_at <= p_now)::int, t.wrapped or n.turn_of <= t.turn_of
    from turn t
    cross join lateral (
      (select j.turn_of, j.available_at
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.turn_of > t.turn_of
      order by j.turn_of, j.available_at, j.id
      limit 1)
      union all
      (select j.turn_of, j.available_at
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.turn_of is not null
      order by j.turn_of, j.available_at, j.id
      limit 1)
      limit 1) n
    where t.probes < c_most_probes
      and t.due < p_wanted
      and n.turn_of is distinct from t.first)
  select coalesce(array_agg(t.turn_of) filter (where t.available_at <= p_now), '{}'), (array_agg(t.turn_of))[count(*)],
    coalesce(bool_or(t.wrapped), true), count(*) = c_most_probes
  into o_due_tenant_ids, o_last_tenant_id, o_wrapped, o_has_more
  from turn t
  where t.probes > 0;
end
$$;

comment on function mdm._tenants_after(mdm._lane, uuid, int, timestamptz) is
  'Up to p_wanted of the next tenants with a due job in a lane; the last tenant visited, NULL if none has jobs; '
  'whether a new round began; and whether the search stopped early. Private.';

-- The session remembers the last tenant, so that claims share no row that they would all have to update.
create or replace function mdm._lock_round_robin(
  p_lane mdm._lane,
  p_limit int,
  p_excluded_ids bigint[],
  p_now timestamptz,
  out o_ids bigint[],
  out o_has_isolated boolean,
  out o_has_idempotency_key boolean,
  out o_has_lock_key boolean,
  out o_exhausted boolean)
returns record
language plpgsql
as $$
declare
  c_before_all_tenants constant uuid := uuid '00000000-0000-0000-0000-000000000000';
  c_setting constant text := 'mdm.turn_' || md5(p_lane.job_kind || ' ' || p_lane.priority);
  v_last uuid := coalesce(nullif(current_setting(c_setting, true), '')::uuid, gen_random_uuid());
  v_wanted int := p_limit;
  v_wanted_before int;
  v_turn record;
  v_tenants int;
  v_oldest record;
begin
  o_ids := array[]::bigint[];
  o_exhausted := false;
  loop
    v_wanted_before := v_wanted;
    v_turn := mdm._tenants_after(p_lane, v_last, v_wanted, p_now);
    v_tenants := cardinality(v_turn.o_due_tenant_ids);
    if v_turn.o_wrapped then
      -- The oldest jobs get a turn in each round too. That serves jobs from before the kind was fair.
      v_oldest := mdm._lock_oldest(p_lane, 1 + (v_wanted - 1) / (1 + v_tenants), p_excluded_ids || o_ids, p_now);
      o_ids := o_ids || v_oldest.o_ids;
      v_wanted := p_limit - cardinality(o_ids);
      v_last := c_before_all_tenants;
    end if;
    if v_wanted > 0 and v_turn.o_last_tenant_id is not null then
      v_last := v_turn.o_last_tenant_id;
      o_ids := o_ids || array(
        select l.id
        from unnest(v_turn.o_due_tenant_ids) with ordinality d (turn_of, place)
        cross join lateral (
          select j.id
          from mdm.aa_job j
          where j.status = 'pending'
            and j.job_kind = p_lane.job_kind
            and j.priority = p_lane.priority
            and j.turn_of is not null
            and (j.turn_of, j.available_at) >= (d.turn_of, '-infinity')
            and (j.turn_of, j.available_at) <= (d.turn_of, p_now)
            and j.id <> all (p_excluded_ids || o_ids)
          order by j.turn_of, j.available_at, j.id
          limit v_wanted / v_tenants + (d.place <= v_wanted % v_tenants)::int
          for update skip locked) l);
      v_wanted := p_limit - cardinality(o_ids);
    end if;
    exit when v_wanted = 0 or v_wanted = v_wanted_before or not v_turn.o_has_more;
  end loop;
  if v_wanted > 0 then
    -- Every tenant has had its turn, so the rest goes by age.
    v_oldest := mdm._lock_oldest(p_lane, v_wanted, p_excluded_ids || o_ids, p_now);
    o_ids := o_ids || v_oldest.o_ids;
    o_exhausted := v_oldest.o_exhausted;
  end if;
  perform set_config(c_setting, v_last::text, false);

  select bool_or(j.run_alone) is true, count(j.idempotency_key) > 0, count(j.lock_key) > 0
  into o_has_isolated, o_has_idempotency_key, o_has_lock_key
  from mdm.aa_job j
  where j.id = any (o_ids);
end
$$;

comment on function mdm._lock_round_robin(mdm._lane, int, bigint[], timestamptz) is
  'Locks up to p_limit due jobs of a fair kind''s lane, shared among the next tenants. Private.';
