-- Rates as operators see them.

-- Returns the buckets from which a job would need a token if they had a rate, each with its kind or shared limit.
create or replace function mdm._possible_buckets_of(p_job mdm.aa_job)
returns table (of_limit mdm._limit, scope text, owner text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select b.of_limit, s.scope, l.name
    from unnest(array['key', 'tenant', 'kind']) s (scope)
    cross join mdm._limits_of_kinds(array[p_job.job_kind]) l
    cross join lateral (
      select l where s.scope <> 'key'
      union all
      select k from mdm._limit_of_key(l, p_job.lock_key) k where s.scope = 'key') b (of_limit);
end
$$;

-- Returns whether claims are taking the tokens of a limit, or of a tenant in it, as fast as they come, or a cool-down
-- has closed its bucket.
-- A bucket that is in full use still has a few tokens for moments, so this is not the same as being empty.
create or replace function mdm._is_rate_reached(p_limit mdm._limit, p_scope text, p_tenant_id uuid)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  v_rate record := mdm._rate_of(p_limit, p_scope, p_tenant_id);
  v_bucket record := mdm._bucket(p_limit, p_scope, p_tenant_id);
begin
  return (v_bucket.o_available <= coalesce(v_rate.o_burst, 0) / 4
    or (v_bucket.o_spare <= 0 and clock_timestamp() < v_bucket.o_tokens_at + interval '1 second'
      + make_interval(secs => greatest(1 - v_bucket.o_tokens, 0) / nullif(v_rate.o_per_second, 0)))) is true;
end
$$;

-- Returns how long a bucket needs to let this many jobs start, with its cool-down and the tokens that it has. NULL if
-- it has neither a rate nor a cool-down, or a rate of 0.
-- p_all_closed_until is the end of a cool-down of the whole limit, which passes at the same time as the bucket's own.
create or replace function mdm._seconds_in_bucket(
  p_limit mdm._limit,
  p_scope text,
  p_tenant_id uuid,
  p_jobs float8,
  p_all_closed_until timestamptz)
returns double precision
language plpgsql
stable
parallel safe
as $$
declare
  c_rate constant record := mdm._rate_of(p_limit, p_scope, p_tenant_id);
  c_per_second constant float8 := c_rate.o_per_second;
  c_closed_seconds constant float8 := date_part('epoch',
    greatest(mdm._cool_down_end(p_limit, p_scope, p_tenant_id), p_all_closed_until) - clock_timestamp());
  v_tokens int;
begin
  if mdm._is_long_term(c_per_second, c_rate.o_burst) then
    p_limit.cool_down_names := null;  -- to read the balance that outlasts the cool-down
  end if;
  v_tokens := (mdm._bucket(p_limit, p_scope, p_tenant_id)).o_available;
  return case
    when c_per_second > 0 then greatest(c_closed_seconds, 0) + greatest(p_jobs - v_tokens, 0) / c_per_second
    when c_per_second is null and c_closed_seconds > 0 then c_closed_seconds
  end;
end
$$;

-- Returns the same as _seconds_at_rate, but only for the tenants' buckets in one limit.
-- The slowest tenant decides, so the due jobs are divided by tenant, from a sample of the table's pages.
create or replace function mdm._seconds_at_tenant_rates(
  p_limit mdm._limit,
  p_job_kind text,
  p_dues jsonb,
  p_sample_share float8,
  out o_seconds double precision,
  out o_has_rate boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_slowest constant int := 20;
  c_now constant timestamptz := clock_timestamp();
  c_open_at constant timestamptz := greatest(mdm._cool_down_end(p_limit, 'kind', null), c_now);
begin
  select max(mdm._seconds_in_bucket(p_limit, 'tenant', s.tenant_id, s.jobs, c_open_at)), count(s.per_second) > 0
  into o_seconds, o_has_rate
  from (
    select t.tenant_id, t.jobs, r.per_second
    from (
      select g.tenant_id, sum(g.jobs) as jobs
      from (
        select j.tenant_id, j.job_kind,
          (p_dues -> j.job_kind)::float8 * count(*) / sum(count(*)) over (partition by j.job_kind) as jobs
        from mdm.aa_job j tablesample system (100 * p_sample_share) repeatable (0)
        where j.status = 'pending'
          and j.job_kind = any (p_limit.job_kinds)
          and coalesce(j.due_at, j.available_at) <= c_now
        group by j.tenant_id, j.job_kind) g
      group by g.tenant_id
      having bool_or(g.job_kind = p_job_kind)) t
    cross join lateral (select nullif((mdm._rate_of(p_limit, 'tenant', t.tenant_id)).o_per_second, 0) offset 0)
      r (per_second)
    order by coalesce(t.jobs / r.per_second, 0) + case
      when p_limit.cool_down_names is null then 0
      else greatest(date_part('epoch', mdm._cool_down_end(p_limit, 'tenant', t.tenant_id) - c_open_at), 0)
    end desc, r.per_second
    limit c_slowest) s;
  -- A small backlog in a large table can escape the sample.
  if o_seconds is null and p_sample_share < 1 then
    o_seconds := date_part('epoch', c_open_at - c_now)
      + (p_dues -> p_job_kind)::float8 / mdm._per_second(p_limit.max_rate_per_tenant);
    o_has_rate := o_seconds is not null;
  end if;
end
$$;

-- Returns the same as _seconds_at_rate, but only for the buckets of the lock keys in one limit.
-- The slowest lock key decides, so the due jobs are divided by key, from a sample of the table's pages. All keys have
-- the same rate, so only their jobs and cool-downs differ.
create or replace function mdm._seconds_at_key_rates(
  p_limit mdm._limit,
  p_job_kind text,
  p_dues jsonb,
  p_sample_share float8,
  out o_seconds double precision,
  out o_has_rate boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_slowest constant int := 20;
  c_now constant timestamptz := clock_timestamp();
  c_open_at constant timestamptz := greatest(mdm._cool_down_end(p_limit, 'kind', null), c_now);
  c_any_key constant mdm._limit := (select k from mdm._limit_of_key(p_limit, '') k);
  c_per_second constant float8 := mdm._per_second(c_any_key.max_rate_per_tenant);
begin
  o_has_rate := false;
  if c_any_key.name is null then
    return;
  end if;
  select max(mdm._seconds_in_bucket(k, 'key', s.tenant_id, s.jobs, c_open_at)), count(c_per_second) > 0
  into o_seconds, o_has_rate
  from (
    select g.tenant_id, g.lock_key, sum(g.jobs) as jobs
    from (
      select j.tenant_id, j.lock_key, j.job_kind,
        (p_dues -> j.job_kind)::float8 * count(*) / sum(count(*)) over (partition by j.job_kind) as jobs
      from mdm.aa_job j tablesample system (100 * p_sample_share) repeatable (0)
      where j.status = 'pending'
        and j.job_kind = any (p_limit.job_kinds)
        and coalesce(j.due_at, j.available_at) <= c_now
      group by j.tenant_id, j.lock_key, j.job_kind) g
    where g.lock_key is not null
    group by g.tenant_id, g.lock_key
    having bool_or(g.job_kind = p_job_kind)
    order by coalesce(sum(g.jobs) / c_per_second, 0) + coalesce((
      select greatest(date_part('epoch', c.ends_at - c_open_at), 0)
      from mdm._cool_down_of(mdm._name_with_key(p_limit.name, g.lock_key), true, g.tenant_id, c_now) c
      where c_any_key.cool_down_names is not null), 0) desc
    limit c_slowest) s
  cross join lateral mdm._limit_of_key(p_limit, s.lock_key) k;
end
$$;

-- Returns how long a kind's due jobs take at least under its rates and cool-downs, NULL without any, and whether it has
-- a rate. The rates of a shared limit count the jobs of all members. Tenants with a rate of 0 are left out.
-- p_dues has the number of due jobs of each kind that is not paused.
create or replace function mdm._seconds_at_rate(
  p_job_kind text,
  p_dues jsonb,
  p_sample_share float8,
  out o_seconds double precision,
  out o_has_rate boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  v_limit mdm._limit;
  v_tenants record;
  v_keys record;
begin
  o_has_rate := false;
  for v_limit in select l.* from mdm._limits_of_kinds(array[p_job_kind]) l loop
    o_seconds := greatest(o_seconds, mdm._seconds_in_bucket(v_limit, 'kind', null,
      (select sum((p_dues -> k.job_kind)::float8) from unnest(v_limit.job_kinds) k (job_kind)), null));
    v_keys := mdm._seconds_at_key_rates(v_limit, p_job_kind, p_dues, p_sample_share);
    o_seconds := greatest(o_seconds, v_keys.o_seconds);
    o_has_rate := o_has_rate or v_limit.max_rate is not null or v_keys.o_has_rate;
    continue when not v_limit.has_tenant_rates and v_limit.cool_down_names is null;
    v_tenants := mdm._seconds_at_tenant_rates(v_limit, p_job_kind, p_dues, p_sample_share);
    o_seconds := greatest(o_seconds, v_tenants.o_seconds);
    o_has_rate := o_has_rate or v_tenants.o_has_rate;
  end loop;
end
$$;
