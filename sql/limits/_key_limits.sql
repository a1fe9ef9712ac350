-- The rate and the cool-downs of a lock key. Within a kind or shared limit that has them, each key counts as a small
-- limit of its own, named "<limit> <key>", whose rate per tenant is the key's rate. So the buckets, timers, refunds and
-- cool-downs of tenants serve keys too (scope "key"), and a key belongs to its tenant as everywhere else. No kind or
-- shared limit has a space in its name, so the first space ends it, whatever the key contains.
--
-- A job that lacks a token is parked for its lock key, and the key's row of aa_job_lock guards the bucket. These
-- functions only read.

-- Inlined, like the next four.
create or replace function mdm._name_with_key(p_name text, p_lock_key text)
returns text
language sql
immutable
parallel safe
as $$
  select p_name || ' ' || p_lock_key;
$$;

comment on function mdm._name_with_key(text, text) is
  'The name of a lock key within a kind or shared limit; NULL without a key. Private.';

create or replace function mdm._owner_in_name(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select split_part(p_name, ' ', 1);
$$;

comment on function mdm._owner_in_name(text) is 'The kind or shared limit in a limit''s name. Private.';

create or replace function mdm._key_in_name(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select nullif(substr(p_name, length(split_part(p_name, ' ', 1)) + 2), '');
$$;

comment on function mdm._key_in_name(text) is 'The lock key in a limit''s name; NULL = none. Private.';

create or replace function mdm._key_of_bucket(p_bucket mdm.aa_job_bucket)
returns text
language sql
stable
parallel safe
as $$
  select nullif(substr(p_bucket.name, length(mdm._tenant_limit(p_bucket.tenant_id, p_bucket.job_kind)) + 2), '');
$$;

comment on function mdm._key_of_bucket(mdm.aa_job_bucket) is 'The lock key of a bucket; NULL = none. Private.';

-- The scan starts at the latest end, so that it meets no dead entries of the cool-downs that were replaced.
create or replace function mdm._key_cool_downs(p_name text, p_after timestamptz)
returns setof mdm.aa_job_cool_down
language sql
stable
parallel safe
as $$
  select c.*
  from mdm.aa_job_cool_down c
  where split_part(c.limit_name, ' ', 1) = p_name
    and strpos(c.limit_name, ' ') > 0
    and c.ends_at > p_after
  order by c.ends_at desc;
$$;

comment on function mdm._key_cool_downs(text, timestamptz) is
  'The cool-downs of lock keys in a kind or shared limit that end after p_after, the latest first. Private.';

-- Returns no row if the limit has no rate per lock key, and none of its keys has cooled down lately. The result does
-- not depend on the key otherwise, so the empty key, which no job has, can stand for all.
--
-- Rejected: more fields in the type _limit. The previous release builds that type with a cast, so its claims would fail
-- during an upgrade.
create or replace function mdm._limit_of_key(p_limit mdm._limit, p_lock_key text)
returns setof mdm._limit
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_since constant timestamptz := mdm._cool_downs_since();
  v_key mdm._limit;
  v_has_cooled boolean;
begin
  if p_lock_key is null then
    return;
  end if;
  select s.max_rate_per_lock_key, s.burst_per_lock_key,
    (select true from mdm._key_cool_downs(p_limit.name, c_since) limit 1)
  into v_key.max_rate_per_tenant, v_key.burst_per_tenant, v_has_cooled
  from (
    select k.max_rate_per_lock_key, k.burst_per_lock_key from mdm.aa_job_kind k where k.job_kind = p_limit.name
    union all
    select l.max_rate_per_lock_key, l.burst_per_lock_key from mdm.aa_job_shared_limit l where l.name = p_limit.name
    limit 1) s;
  if v_key.max_rate_per_tenant is null and v_has_cooled is null then
    return;
  end if;
  v_key.name := mdm._name_with_key(p_limit.name, p_lock_key);
  v_key.lock_name := p_limit.lock_name;
  v_key.job_kinds := p_limit.job_kinds;
  v_key.has_tenant_rates := false;
  -- A member's own bucket, too, restarts from one token after a cool-down in its shared limit.
  v_key.cool_down_names := p_limit.cool_down_names || case when v_has_cooled then array[v_key.name] end
    || case when p_limit.lock_name <> p_limit.name then array[mdm._name_with_key(p_limit.lock_name, p_lock_key)] end;
  return next v_key;
end
$$;

comment on function mdm._limit_of_key(mdm._limit, text) is
  'A lock key in a limit, as a limit of its own; no row if the limit''s keys have no buckets. Private.';

-- Asks once for each limit, however many members it has.
create or replace function mdm._kinds_with_key_buckets(p_kinds mdm.aa_job_kind[])
returns text[]
language plpgsql
stable
parallel safe
set jit = off
as $$
declare
  c_since constant timestamptz := mdm._cool_downs_since();
begin
  return (
    with found as materialized (
      select array(
        select s.name from mdm.aa_job_shared_limit s where s.max_rate_per_lock_key is not null
        union all
        select n.name
        from (
          select distinct unnest(array[k.shared_limit, case when k.has_cool_downs then k.job_kind end])
          from unnest(p_kinds) k) n (name)
        where (select true from mdm._key_cool_downs(n.name, c_since) limit 1)) as names)
    select array_agg(k.job_kind)
    from unnest(p_kinds) k
    cross join found f
    where k.max_rate_per_lock_key is not null
      or array[k.job_kind, k.shared_limit] && f.names);
end
$$;

comment on function mdm._kinds_with_key_buckets(mdm.aa_job_kind[]) is
  'Those of the kinds for which _limit_of_key returns a row in either of their limits; NULL = none. Private.';
