-- The rate of a lock key, and its cool-downs: the pauses after a provider has throttled one of the key's jobs. If a
-- kind or shared limit has max_rate_per_lock_key or such cool-downs, each of its keys is represented as a small limit
-- of its own (the type _limit). That limit is named "<limit> <key>", and its max_rate_per_tenant is set to the key's
-- rate. So the code for the token buckets, timers, refunds and cool-downs of tenants works for keys too (scope "key"),
-- and the same key in two tenants has two buckets, just as it is two keys everywhere else.
--
-- No kind or shared limit has a space in its name, so the first space in "<limit> <key>" separates the two parts,
-- whatever the key contains.
--
-- A job whose key has no token is parked (_parking.sql) in the same queue as jobs that wait for the key to be free. The
-- key's row of aa_job_lock also guards its bucket. These functions only read.

-- Returns the name "<limit> <key>" of a lock key within a kind or shared limit, or NULL without a key.
-- Inlined, like the next five.
create or replace function mdm._name_with_key(p_name text, p_lock_key text)
returns text
language sql
immutable
parallel safe
as $$
  select p_name || ' ' || p_lock_key;
$$;

-- Returns the kind or shared limit in a name of the form "<limit>" or "<limit> <key>".
create or replace function mdm._owner_in_name(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select split_part(p_name, ' ', 1);
$$;

-- Returns the lock key in a name of the form "<limit> <key>", or NULL if the name has no key.
create or replace function mdm._key_in_name(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select nullif(substr(p_name, length(split_part(p_name, ' ', 1)) + 2), '');
$$;

-- Returns the lock key that a bucket belongs to, or NULL for the bucket of a tenant or of a whole limit.
create or replace function mdm._key_of_bucket(p_bucket mdm.aa_job_bucket)
returns text
language sql
stable
parallel safe
as $$
  select nullif(substr(p_bucket.name, length(mdm._tenant_limit(p_bucket.tenant_id, p_bucket.job_kind)) + 2), '');
$$;

-- Returns whether a bucket belongs to a lock key.
-- A key's bucket is named "tenant <tenant> <limit> <key>". The body must stay the expression of
-- ix_aa_job_bucket_unused.
create or replace function mdm._is_key_bucket(p_bucket mdm.aa_job_bucket)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_bucket.name like '% % % %';
$$;

-- Returns the cool-downs of lock keys in a kind or shared limit that end after p_after, the latest first.
-- The scan goes backwards from the latest ends_at. So it finds the current cool-downs before it reaches the dead index
-- entries of those that were replaced.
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

-- Returns a lock key of p_limit, represented as a limit of its own. Returns no row if p_lock_key is NULL, or if the
-- keys of p_limit have no buckets.
-- The keys have buckets if p_limit has a rate per lock key, or if any of its keys has cooled down lately. That does not
-- depend on which key is passed. So callers pass the empty key, which no job has, to ask whether any of the limit's
-- keys can have a bucket.
--
-- Rejected: adding fields for lock keys to the type _limit. The previous release builds that type by casting a row with
-- a fixed number of fields, so its claims would fail during an upgrade.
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
  -- If the kind has joined a shared limit, the key's cool-downs are stored under that limit's name. Include that name,
  -- so that the key's bucket in the kind's own limit also restarts from one token after such a cool-down.
  v_key.cool_down_names := p_limit.cool_down_names || case when v_has_cooled then array[v_key.name] end
    || case when p_limit.lock_name <> p_limit.name then array[mdm._name_with_key(p_limit.lock_name, p_lock_key)] end;
  return next v_key;
end
$$;

-- Returns the names of the kinds in p_kinds whose lock keys have buckets, or NULL if there are none.
-- For such a kind, _limit_of_key returns a row for its own limit or for its shared limit. This function looks for
-- cool-downs of keys once for each limit, however many of the kinds share that limit.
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
