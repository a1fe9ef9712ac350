-- The report on rates that ends a claim. claim_job returns only job rows, and none at all when the tokens have run out.
-- So the report goes into the setting mdm.claim_rates, which lasts until the end of the transaction. The comment on
-- claim_job has the format. Writes aa_job_bucket, to clear the timers that no job waits for.

-- Tells the worker when to claim each rate-limited kind again, and how soon the claimed jobs must start.
-- The report has two times for each kind:
--   - claim_in, the time until the kind's next job can be claimed. That is now if the kind still has a due job.
--     Otherwise it is when the first tenant or lock key with a waiting job gets a token (its timer), or when the delay
--     of a throttled job ends, whichever is earlier. In both cases, if the token bucket of the whole kind or of its
--     shared limit is empty, it is no earlier than that bucket's next token.
--   - start_within, the time within which the claimed jobs must start. That is the shortest time that any of their
--     rates allows.
--
-- If this worker is being kept free for one of p_members (_kept_workers.sql), it is told to claim that kind again
-- almost at once, even if no job is due. Only an empty bucket of the whole kind or shared limit makes it wait longer.
create or replace function mdm._report_rates(
  p_worker_id text,
  p_rated_kinds mdm.aa_job_kind[],
  p_tenant_ids uuid[],
  p_lanes mdm._claim_lane[],
  p_claimed_ids bigint[],
  p_members mdm.aa_job_kind[])
returns void
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_kept_poll_seconds constant float8 := 0.05;
  v_kept_kinds text[];
  v_kinds text[];
  v_due_kinds text[];
  v_key_rate_kinds text[];
  v_limit mdm._limit;
  v_limits mdm._limit[];
  v_timer_names text[];  -- the limits whose timers matter
  v_timers timestamptz[];  -- the next timer of each
  v_timer_at timestamptz;
  v_report jsonb;
begin
  -- 1. Find the kinds that still have a due job, and those for which this worker is kept free.
  select array_agg(k.job_kind), array_agg(k.job_kind) filter (where k.max_rate_per_lock_key is not null),
    coalesce(array_agg(k.job_kind) filter (where exists (
    select
    from unnest(p_lanes) l
    where case
      when l.job_kind <> k.job_kind then false
      when exists (select from mdm._jobs_of_lane(l.job_kind, l.tenant_id, l.priority, l.times)) then true
      else not l.is_floored and mdm._first_due_lane(l, c_now) is not null
    end)), '{}')
  into v_kinds, v_key_rate_kinds, v_due_kinds
  from unnest(p_rated_kinds) k;
  if p_members is not null then
    v_kept_kinds := array(
      select m.job_kind
      from unnest(p_members) m
      cross join lateral mdm._turn_of_member(m.job_kind) t
      where t.kept_worker_id = p_worker_id
        and t.worker_kept_until > c_now);
  end if;

  -- 2. A kind without a due job may be waiting for a timer. Find each limit's next one, and clear the unused ones.
  for v_limit in select l.* from mdm._limits_of_kinds(v_kinds) l loop
    v_limits := v_limits || v_limit;
    if (v_limit.has_tenant_rates or v_limit.cool_down_names is not null or v_limit.name = any (v_key_rate_kinds))
      and not v_limit.job_kinds <@ v_due_kinds
    then
      v_timer_at := mdm._prune_timers(v_limit, p_tenant_ids);
      v_timer_names := v_timer_names || v_limit.name;
      v_timers := v_timers || v_timer_at;
    end if;
  end loop;

  -- 3. The report, which only reads.
  with claimed as materialized (
    select j.job_kind, j.tenant_id, j.lock_key from mdm.aa_job j where j.id = any (p_claimed_ids)),
  of_limit as materialized (
    select l.job_kinds, l.has_tenant_rates,
      l.cool_down_names is not null or (l.name <> all (l.job_kinds)
        and (select true from mdm._key_cool_downs(l.name, mdm._cool_downs_since()) limit 1)) as has_cooled,
      case when b.o_available = 0 then b.o_ready_at end as opens_at,
      v_timers[array_position(v_timer_names, l.name)] as timer_at,
      least(b.o_start_seconds, (
        select min((mdm._rate_of(l, 'tenant', t.id)).o_start_seconds)
        from (select distinct c.tenant_id from claimed c where c.job_kind = any (l.job_kinds)) t (id)
        where (select m.is_possible from mdm._may_have_tenant_bucket(l, t.id) m)), (
        -- All lock keys of a limit have the same rate.
        select (mdm._rate_of(k, 'key', null)).o_start_seconds
        from (
          select c.lock_key from claimed c where c.job_kind = any (l.job_kinds) and c.lock_key is not null limit 1) a
        cross join lateral mdm._limit_of_key(l, a.lock_key) k)) as start_seconds
    from unnest(v_limits) l
    left join lateral (
      select a.* from mdm._bucket(l, 'kind', null) a where l.max_rate is not null or l.cool_down_names is not null
      offset 0) b on true)
  select jsonb_object_agg(k.job_kind, jsonb_build_object(
    'claim_in', case
      when k.job_kind = any (v_kept_kinds) and (r.opens_at > c_now) is not true
        then case when p_claimed_ids = '{}' then c_kept_poll_seconds else 0 end
      when k.job_kind = any (v_due_kinds) then date_part('epoch', greatest(r.opens_at, c_now) - c_now)
      when n.due_at is not null then date_part('epoch', greatest(n.due_at, r.opens_at, c_now) - c_now)
    end,
    'start_within', r.start_seconds,
    'per_tenant', r.has_tenant_rates))
  into v_report
  from unnest(v_kinds) k (job_kind)
  cross join lateral (
    select max(l.opens_at), min(l.timer_at), min(l.start_seconds), bool_or(l.has_tenant_rates) is true,
      bool_or(l.has_cooled)
    from of_limit l
    where k.job_kind = any (l.job_kinds)) r (opens_at, timer_at, start_seconds, has_tenant_rates, has_cooled)
  cross join lateral (
    select least(r.timer_at, (
      select d.due_at from mdm._next_throttled_job_due(k.job_kind, p_tenant_ids, c_now) d where r.has_cooled))
    offset 0) n (due_at);
  perform set_config('mdm.claim_rates', v_report::text, true);
end
$$;
