-- Recording, finding and deleting cool-downs. A cool-down is a time in which jobs are not claimed, because a provider
-- has throttled one of them. Claims enforce it; see limits/. Writes aa_job_cool_down, and has_cool_downs in
-- aa_job_kind.
--
-- The "scope" of a cool-down is the set of jobs that it covers: those of a shared limit or a kind, either for all
-- tenants, for one tenant, or for one of a tenant's lock keys. A lock key is stored as part of limit_name: see
-- limits/_key_limits.sql. A worker adds a new row instead of updating one, and of the rows of a scope, the one that
-- ends last counts. So no worker waits for another, and none can shorten a cool-down.

-- Returns how long a cool-down lasts for a requested delay: a minute for NULL, a second for 0 or less, and at most a
-- day.
-- A provider may ask for a delay of 0, or name a time that has already passed by our clock. Without a pause, the job
-- would then be retried in a tight loop, because being throttled costs no attempt.
create or replace function mdm._cool_down_length(p_delay interval)
returns interval
language sql
immutable
parallel safe
as $$
  select case
    when p_delay is null then interval '1 minute'
    when p_delay <= interval '0' then interval '1 second'
    else mdm._clamp_delay(p_delay, interval '24 hours')
  end;
$$;

-- Locks a kind for a new cool-down, and returns the name under which the kind cools down: that of its shared limit, or
-- else its own.
-- For a kind without a shared limit, it also sets has_cool_downs, because claims look for cool-downs under a kind's own
-- name only while that flag is set. The key-share lock keeps maintenance from clearing the flag before the caller's new
-- cool-down has committed. The lock does not conflict with a change of the kind's settings. So only a kind's first
-- cool-down, which has to set the flag, can wait for a deployment.
create or replace function mdm._lock_kind_for_cool_down(p_job_kind text)
returns text
language plpgsql
as $$
declare
  v_kind record;
begin
  select k.shared_limit, k.has_cool_downs
  into v_kind
  from mdm.aa_job_kind k
  where k.job_kind = p_job_kind
  for key share;
  if v_kind.shared_limit is null and not v_kind.has_cool_downs then
    update mdm.aa_job_kind k set has_cool_downs = true where k.job_kind = p_job_kind and not k.has_cool_downs;
  end if;
  return coalesce(v_kind.shared_limit, p_job_kind);
end
$$;

-- Returns how soon after the end of one cool-down the next must begin to count as a repetition, in the same series.
-- The time is long enough for a connection to time out, and for pg_cron to make its next call. So a series counts as
-- unbroken even if the next job is slow to start or to be throttled.
create or replace function mdm._series_gap()
returns interval
language sql
immutable
parallel safe
as $$
  select interval '3 minutes';
$$;

-- Starts or extends the cool-down of a scope, unless one is in force that ends later. Returns the row of the cool-down
-- that is then in force.
create or replace function mdm._add_cool_down(
  p_name text,
  p_per_tenant boolean,
  p_job mdm.aa_job,
  p_length interval,
  p_reason text)
returns mdm.aa_job_cool_down
language plpgsql
as $$
declare
  c_reason_bytes constant int := 1000;
  c_now constant timestamptz := clock_timestamp();
  c_tenant_id constant uuid := case when p_per_tenant then p_job.tenant_id end;
  v_latest mdm.aa_job_cool_down;
begin
  select c.* into v_latest from mdm._cool_down_of(p_name, p_per_tenant, c_tenant_id, c_now - mdm._series_gap()) c;
  if v_latest.ends_at >= c_now + p_length then
    return v_latest;
  elsif v_latest.ends_at <= c_now then
    v_latest.repeats_since := coalesce(v_latest.repeats_since, v_latest.started_at);
    v_latest.started_at := c_now;
  end if;

  delete from mdm.aa_job_cool_down d
  where d.id = any (array(
    select c.id
    from mdm.aa_job_cool_down c
    where c.limit_name = p_name
      and c.per_tenant = p_per_tenant
      and mdm._tenant_or_nil(c.tenant_id) = mdm._tenant_or_nil(c_tenant_id)
      and c.ends_at < c_now + p_length
    for update skip locked));
  insert into mdm.aa_job_cool_down (
    limit_name, per_tenant, tenant_id, started_at, ends_at, reason, job_kind, job_id, repeats_since)
  values (p_name, p_per_tenant, c_tenant_id, coalesce(v_latest.started_at, c_now), c_now + p_length,
    mdm.cut_bytes(coalesce(p_reason, ''), c_reason_bytes), p_job.job_kind, p_job.id, v_latest.repeats_since)
  returning * into v_latest;
  return v_latest;
end
$$;

-- Returns the cool-down that ends last among those that cover a job with this kind, tenant and lock key. Returns no row
-- unless that cool-down ends after p_after.
create or replace function mdm._latest_cool_down(
  p_kind mdm.aa_job_kind,
  p_tenant_id uuid,
  p_lock_key text,
  p_after timestamptz)
returns setof mdm.aa_job_cool_down
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select c.*
    from (values (p_kind.shared_limit), (case when p_kind.has_cool_downs then p_kind.job_kind end)) n (name)
    cross join lateral (
      values (n.name, false, null), (n.name, true, p_tenant_id),
        (mdm._name_with_key(n.name, p_lock_key), true, p_tenant_id)) s (name, per_tenant, tenant_id)
    cross join lateral mdm._cool_down_of(s.name, s.per_tenant, s.tenant_id, p_after) c
    order by c.ends_at desc
    limit 1;
end
$$;

-- Deletes up to p_limit cool-downs that ended over an hour ago, and returns how many. Clears has_cool_downs for the
-- kinds that have none left.
-- Maintenance calls this. A cool-down's row stays for an hour after its end, because the token buckets of rate limits
-- refill from that time on, so that the jobs resume without a burst.
create or replace function mdm._drop_cool_downs(p_limit int)
returns int
language plpgsql
as $$
declare
  v_count int;
  v_kinds text[];
begin
  delete from mdm.aa_job_cool_down d
  where d.id = any (array(
    select c.id
    from mdm.aa_job_cool_down c
    where c.ends_at < mdm._cool_downs_since()
    limit p_limit
    for update skip locked));
  get diagnostics v_count = row_count;

  -- The rest clears has_cool_downs. Above READ COMMITTED, the second check below would use the transaction's older
  -- snapshot, and could miss a new cool-down.
  if not mdm._is_read_committed() then
    return v_count;
  end if;
  v_kinds := array(
    select k.job_kind
    from mdm.aa_job_kind k
    where k.has_cool_downs
      and not exists (select from mdm.aa_job_cool_down c where c.limit_name = k.job_kind)
      and (select true from mdm._key_cool_downs(k.job_kind, '-infinity') limit 1) is null
    for update skip locked);
  -- Check again: a worker may have committed a cool-down just before the kind was locked.
  update mdm.aa_job_kind k
  set has_cool_downs = false
  where k.job_kind = any (v_kinds)
    and not exists (select from mdm.aa_job_cool_down c where c.limit_name = k.job_kind)
    and (select true from mdm._key_cool_downs(k.job_kind, '-infinity') limit 1) is null;
  return v_count;
end
$$;
