-- Writes the token buckets of rate limits, whose arithmetic is in _buckets.sql. It takes tokens for the jobs of a
-- claim, refunds those of jobs that never started, and wakes the jobs that were parked for lack of a token. A bucket's
-- balance may be changed only under the row of aa_job_lock that also guards the concurrency limit of the same kind or
-- tenant. Writes aa_job_bucket, and aa_job to wake jobs.
--
-- Rejected: updating a bucket in place. A claim could have to wait for the row, and under an old snapshot each read
-- would walk through all its versions. So a claim inserts a new row, and deletes the old one unless that is locked.
-- Readers take the newest row.

-- Stores a bucket's new row after taking a token for each of p_ids. For a tenant, it also sets the timer (wake_at) to
-- when the next token is available, if the tenant's next waiting job is parked. If that job is not parked, a claim will
-- reach it anyway, and sets the timer then. Timers are rounded up by at most 20 ms, so that those of many tenants end
-- together and one claim serves them all.
create or replace function mdm._take_from_bucket(
  p_kind mdm.aa_job_kind,
  p_scope text,
  p_tenant_id uuid,
  p_ids bigint[])
returns void
language plpgsql
as $$
declare
  c_taken constant int := coalesce(cardinality(p_ids), 0);
  v_bucket record := mdm._bucket(p_kind, p_scope, p_tenant_id, c_taken);
  v_rounding interval := make_interval(secs => least(greatest(v_bucket.o_start_seconds / 5, 0.001), 0.02));
  v_wake_at timestamptz;
begin
  -- There is nothing to write if the rate is absent or zero. If no token is taken, a row is written only to set a
  -- timer, which is not needed while the bucket has tokens or already has a timer.
  if v_bucket.o_ready_at is null
    or (c_taken = 0 and (v_bucket.o_available > 0 or v_bucket.o_wake_at >= mdm._timers_since()))
  then
    return;
  end if;
  if p_scope = 'tenant' then
    select case
        when (select j.available_at from mdm.aa_job j where j.id = w.id) = mdm._parked()
          then date_bin(v_rounding, v_bucket.o_ready_at + v_rounding, 'epoch')
      end
    into v_wake_at
    from mdm._waiting_jobs(v_bucket.o_name, c_taken + 1) w
    where (w.id = any (p_ids)) is not true
    limit 1;
  end if;

  with replaced as (
    delete from mdm.aa_job_bucket d
    where d.name = v_bucket.o_name
      and d.id = (
        select b.id
        from mdm.aa_job_bucket b
        where b.name = v_bucket.o_name
          and b.id = v_bucket.o_id
        for update skip locked))
  insert into mdm.aa_job_bucket (name, job_kind, tenant_id, spare, tokens, tokens_at, wake_at)
  values (v_bucket.o_name, p_kind.job_kind, p_tenant_id, v_bucket.o_spare, v_bucket.o_tokens, v_bucket.o_tokens_at,
    v_wake_at);
end
$$;

comment on function mdm._take_from_bucket(mdm.aa_job_kind, text, uuid, bigint[]) is
  'Takes a token for each of these jobs (NULL = none), and sets a tenant''s timer if its next job is parked. Private.';

-- Calls _take_from_bucket once for each bucket that the claim has touched. ROLLUP gives one group for each tenant of a
-- kind, and one for the whole kind. p_checked_ids also includes the jobs that the claim has parked, so that a tenant
-- with no admitted job still gets its timer.
create or replace function mdm._take_tokens(p_checked_ids bigint[], p_admitted_ids bigint[])
returns void
language plpgsql
as $$
begin
  perform mdm._take_from_bucket(b.kind, b.scope, b.tenant_id, b.ids)
  from (
    select (select k from mdm.aa_job_kind k where k.job_kind = j.job_kind) as kind,
      case grouping(j.tenant_id) when 1 then 'kind' else 'tenant' end as scope, j.tenant_id,
      array_agg(j.id) filter (where j.id in (select unnest(p_admitted_ids))) as ids
    from mdm.aa_job j
    where j.id = any (p_checked_ids)
    group by j.job_kind, rollup (j.tenant_id)
    offset 0) b
  where case b.scope
    when 'kind' then (b.kind).max_rate is not null and b.ids is not null
    else (b.kind).max_rate_per_tenant is not null
  end;
end
$$;

comment on function mdm._take_tokens(bigint[], bigint[]) is
  'Takes the tokens of the admitted jobs. The claim has locked the limits of all the checked ones. Private.';

-- Puts tokens back into a bucket, less those that the bucket gained between the jobs' claim and its latest claim
-- ("grown"). Had the jobs never been claimed, the bucket might have been full during that time, and would not have
-- gained those tokens. Later claims may already have spent them, so a full refund could exceed the rate.
--
-- A tenant's timer is set to now, so that a parked job is woken if the released job does not take the token again.
create or replace function mdm._refund_to_bucket(
  p_kind mdm.aa_job_kind,
  p_scope text,
  p_tenant_id uuid,
  p_claimed_ats timestamptz[])
returns void
language plpgsql
as $$
declare
  v_rate record := mdm._rate_of(p_kind, p_scope, p_tenant_id);
  v_bucket record := mdm._bucket(p_kind, p_scope, p_tenant_id);
  v_spare float8;
  v_tokens float8;
begin
  select sum(greatest(c.jobs - floor(c.grown), 0)), sum(greatest(c.jobs - c.grown, 0))
  into v_spare, v_tokens
  from (
    select count(*) as jobs,
      v_rate.o_per_second * greatest(date_part('epoch', v_bucket.o_tokens_at - a.at) - v_rate.o_start_seconds, 0)
        as grown
    from unnest(p_claimed_ats) a (at)
    group by a.at) c;
  if v_bucket.o_id is null or v_spare = 0 then
    return;
  end if;

  with replaced as (
    delete from mdm.aa_job_bucket d
    where d.name = v_bucket.o_name
      and d.id = (
        select b.id
        from mdm.aa_job_bucket b
        where b.name = v_bucket.o_name
          and b.id = v_bucket.o_id
        for update skip locked))
  insert into mdm.aa_job_bucket (name, job_kind, tenant_id, spare, tokens, tokens_at, wake_at)
  values (v_bucket.o_name, p_kind.job_kind, p_tenant_id, least(v_bucket.o_spare + v_spare, floor(v_rate.o_burst)),
    least(v_bucket.o_tokens + v_tokens, v_rate.o_burst), v_bucket.o_tokens_at,
    case when p_scope = 'tenant' then clock_timestamp() end);
end
$$;

comment on function mdm._refund_to_bucket(mdm.aa_job_kind, text, uuid, timestamptz[]) is
  'Returns a token for each job that was claimed at one of these times. The caller has locked the limit. Private.';

-- Groups the jobs by bucket, as _take_tokens does, and refunds each bucket under its limit's lock. Unlike a claim, this
-- waits for the lock. Claims wait for no row, and refunds lock in the order of lock_no, so they cannot deadlock with
-- each other. Above READ COMMITTED it could read an outdated balance, so it refunds nothing.
create or replace function mdm._refund_tokens(p_job_ids bigint[])
returns void
language plpgsql
as $$
declare
  v_bucket record;
begin
  if not mdm._is_read_committed() then
    return;
  end if;
  for v_bucket in
    select b.kind, b.scope, b.tenant_id, b.claimed_ats,
      mdm._lock_no(case b.scope
        when 'kind' then mdm._kind_limit((b.kind).job_kind)
        else mdm._tenant_limit(b.tenant_id, (b.kind).job_kind)
      end) as lock_no
    from (
      select (select k from mdm.aa_job_kind k where k.job_kind = j.job_kind) as kind,
        case grouping(j.tenant_id) when 1 then 'kind' else 'tenant' end as scope, j.tenant_id,
        array_agg(j.claimed_at) as claimed_ats
      from mdm.aa_job j
      where j.id = any (p_job_ids)
      group by j.job_kind, rollup (j.tenant_id)
      offset 0) b
    where case b.scope when 'kind' then (b.kind).max_rate else (b.kind).max_rate_per_tenant end is not null
    order by lock_no
  loop
    perform from mdm.aa_job_lock l where l.lock_no = v_bucket.lock_no for update;
    if found then
      perform mdm._refund_to_bucket(v_bucket.kind, v_bucket.scope, v_bucket.tenant_id, v_bucket.claimed_ats);
    end if;
  end loop;
end
$$;

comment on function mdm._refund_tokens(bigint[]) is
  'Returns the tokens of locked running jobs that are about to be released unstarted. Private.';

-- Sets a timer again if it has ended but the tenant's job is still parked for lack of a token, which happens after a
-- rate has been lowered. This updates the bucket's row in place. The caller does not have the limit's lock, so a newly
-- inserted row could supersede that of a concurrent claim, and give back the tokens that it took.
create or replace function mdm._reset_early_timers(p_bucket_ids bigint[], p_job_ids bigint[])
returns void
language plpgsql
as $$
declare
  v_job mdm.aa_job;
  v_bucket record;
begin
  for v_job in
    select j.*
    from mdm.aa_job j
    where j.id = any (p_job_ids)
      and (j.available_at = mdm._parked()) is true  -- IS TRUE keeps the planner to the primary key
  loop
    v_bucket := mdm._bucket(
      (select k from mdm.aa_job_kind k where k.job_kind = v_job.job_kind), 'tenant', v_job.tenant_id);
    if v_bucket.o_available = 0 and v_bucket.o_id = any (p_bucket_ids) then
      update mdm.aa_job_bucket b
      set wake_at = v_bucket.o_ready_at
      where b.name = v_bucket.o_name
        and b.id = v_bucket.o_id;
    end if;
  end loop;
end
$$;

comment on function mdm._reset_early_timers(bigint[], bigint[]) is
  'Sets the timers of these locked buckets again, for those of the jobs that still lack a token. Private.';

-- Clears the timers that have ended, and wakes the waiting jobs of their tenants. Each claim of a kind with
-- max_rate_per_tenant calls this before it looks for lanes. It is a shortcut like _wake_next: without it, a parked job
-- would get its token only at the next sweep. Notifications are turned off for these wake-ups, because other runners
-- already know from their own claims when the timers end.
create or replace function mdm._wake_by_timers(p_kinds text[], p_tenant_ids uuid[])
returns void
language plpgsql
as $$
declare
  c_most_timers constant int := 200;  -- for each kind; if more have ended, mdm.claim_rates says to claim again at once
  c_notify constant text := coalesce(current_setting('mdm.notify', true), '');
  c_since constant timestamptz := mdm._timers_since();
  v_now timestamptz := clock_timestamp();
  v_bound uuid[] := mdm.bound_tenants();
  v_timer record;
  v_job_ids bigint[];
  v_bucket_ids bigint[];
begin
  if not mdm._is_read_committed() then
    return;
  end if;
  for v_timer in
    select t.name, t.id, (select w.id from mdm._waiting_jobs(t.name, 1) w) as job_id
    from unnest(p_kinds) k (job_kind)
    cross join lateral (
      select b.name, b.id
      from mdm.aa_job_bucket b
      where b.job_kind = k.job_kind
        and b.wake_at between c_since and v_now
        and (p_tenant_ids is null or b.tenant_id = any (p_tenant_ids))
        and (v_bound is null or b.tenant_id = any (v_bound))
      order by b.wake_at
      limit c_most_timers
      for update skip locked) t
  loop
    update mdm.aa_job_bucket b set wake_at = null where b.name = v_timer.name and b.id = v_timer.id;
    v_job_ids := v_job_ids || v_timer.job_id;
    v_bucket_ids := v_bucket_ids || v_timer.id;
  end loop;

  if v_job_ids is not null then
    perform set_config('mdm.notify', 'off', true);
    perform mdm._wake_tenants(v_job_ids);
    perform set_config('mdm.notify', c_notify, true);
    perform mdm._reset_early_timers(v_bucket_ids, v_job_ids);
  end if;
end
$$;

comment on function mdm._wake_by_timers(text[], uuid[]) is
  'Wakes the parked jobs of those of the tenants (NULL = all) whose timer in one of these kinds has ended. Private.';

-- Refills a kind's buckets by deleting their rows. This is for jobrunner.testing, which does not wait for rates.
create or replace function mdm._refill_buckets(p_job_kind text)
returns int
language plpgsql
as $$
declare
  v_count int;
begin
  delete from mdm.aa_job_bucket d
  where d.ctid = any (array(
    select b.ctid from mdm.aa_job_bucket b where b.job_kind = p_job_kind for update skip locked));
  get diagnostics v_count = row_count;
  return v_count;
end
$$;

comment on function mdm._refill_buckets(text) is 'Deletes the buckets of a kind, and returns how many. Private.';

-- A bucket without a row counts as full, so maintenance can delete the rows of full buckets. It considers only those
-- that have been unused for an hour, so that few balances have to be computed.
create or replace function mdm._drop_full_buckets(p_limit int)
returns int
language plpgsql
set jit = off
as $$
declare
  v_unused_since timestamptz := clock_timestamp() - interval '1 hour';
  v_count int;
begin
  delete from mdm.aa_job_bucket d
  where d.ctid = any (array(
    select b.ctid
    from mdm.aa_job_bucket b
    where b.tokens_at < v_unused_since
      and not exists (
        select
        from mdm.aa_job_kind k
        cross join lateral mdm._rate_of(k, mdm._limit_scope(b.name), b.tenant_id) r
        where k.job_kind = b.job_kind
          and b.tokens + r.o_per_second * date_part('epoch', clock_timestamp() - b.tokens_at) < r.o_burst)
    limit p_limit
    for update skip locked));
  get diagnostics v_count = row_count;
  return v_count;
end
$$;

comment on function mdm._drop_full_buckets(int) is
  'Deletes up to p_limit buckets that have been unused for an hour and are full, or have no rate. Returns how many. '
  'Private.';
