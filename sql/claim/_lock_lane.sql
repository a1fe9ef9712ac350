-- Locks the next jobs of one lane, passing over those that others hold (S4.2) and those that this claim has already.
-- The lanes are those of the tenants that the login may serve (_first_lanes).
-- Where tenants take turns (p_in_turn) _lock_in_turn chooses. Row comparisons: see _next_lanes.
create or replace function mdm._lock_lane(
  p_lane mdm._lane,
  p_limit int,
  p_taken bigint[],
  p_now timestamptz,
  p_in_turn boolean,
  out o_ids bigint[],
  out o_alone boolean,
  out o_keyed boolean,
  out o_limited boolean)
returns record
language plpgsql
as $$
begin
  if p_in_turn and p_lane.tenant_id is null then
    select t.o_ids, t.o_alone, t.o_keyed, t.o_limited
    into o_ids, o_alone, o_keyed, o_limited
    from mdm._lock_in_turn(p_lane, p_limit, p_taken, p_now) t;
  elsif p_lane.tenant_id is null then
    select coalesce(array_agg(l.id), '{}'), coalesce(bool_or(l.run_alone), false), coalesce(bool_or(l.keyed), false),
      coalesce(bool_or(l.limited), false)
    into o_ids, o_alone, o_keyed, o_limited
    from (
      select j.id, j.run_alone, j.idempotency_key is not null as keyed, j.lock_key is not null as limited
      from mdm._all_jobs j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.available_at between p_lane.available_at and p_now
        and j.id <> all (p_taken)
      order by j.available_at, j.id
      -- a job at the head that runs alone is taken by itself, and no other is locked (D3)
      limit case when p_limit = 1 then 1 else coalesce((
        select case when h.run_alone then 1 end
        from mdm._all_jobs h
        where h.status = 'pending'
          and h.job_kind = p_lane.job_kind
          and h.priority = p_lane.priority
          and h.available_at between p_lane.available_at and p_now
          and h.id <> all (p_taken)
        order by h.available_at, h.id
        limit 1), p_limit) end
      for update skip locked) l;
  else
    select coalesce(array_agg(l.id), '{}'), coalesce(bool_or(l.run_alone), false), coalesce(bool_or(l.keyed), false),
      coalesce(bool_or(l.limited), false)
    into o_ids, o_alone, o_keyed, o_limited
    from (
      select j.id, j.run_alone, j.idempotency_key is not null as keyed, j.lock_key is not null as limited
      from mdm._all_jobs j
      where j.status = 'pending'
        and j.tenant_id is not null
        and (j.tenant_id, j.job_kind, j.priority, j.available_at)
          >= (p_lane.tenant_id, p_lane.job_kind, p_lane.priority, p_lane.available_at)
        and (j.tenant_id, j.job_kind, j.priority, j.available_at) <= (p_lane.tenant_id, p_lane.job_kind, p_lane.priority, p_now)
        and j.id <> all (p_taken)
      order by j.tenant_id, j.job_kind, j.priority, j.available_at, j.id
      limit p_limit
      for update skip locked) l;
  end if;
end
$$;

comment on function mdm._lock_lane(mdm._lane, int, bigint[], timestamptz, boolean) is
  'Locks up to p_limit due jobs of a lane with skip locked, except p_taken: their ids, whether one runs alone, whether one has an idempotency key, whether one has a lock key. Private.';
