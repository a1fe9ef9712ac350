-- Cool-downs as operators see them. A provider has asked for the wait, so it is no incident by itself. It becomes one
-- if it goes on for hours, or if every try only starts the next cool-down.
--
-- A "series" is one or more cool-downs of a scope, each of which began shortly after the previous one had ended.

-- Returns when the series of a cool-down began.
create or replace function mdm._series_start(p_cool_down mdm.aa_job_cool_down)
returns timestamptz
language sql
immutable
parallel safe
as $$
  select coalesce(p_cool_down.repeats_since, p_cool_down.started_at);
$$;

-- Returns a sentence with the scope of a cool-down, p_state, and its reason if the login may see that.
-- A cool-down for all tenants may come from the job of a tenant that a bound login must not see.
create or replace function mdm._describe_cool_down(
  p_cool_down mdm.aa_job_cool_down,
  p_kind mdm.aa_job_kind,
  p_state text)
returns text
language plpgsql
stable
parallel safe
as $$
declare
  c_owner constant text := mdm._owner_in_name(p_cool_down.limit_name);
  c_lock_key constant text := mdm._shown_key(p_cool_down.job_id, mdm._key_in_name(p_cool_down.limit_name));
begin
  return concat(
    case when c_owner = p_kind.job_kind then 'the kind ' else 'the shared limit ' end, c_owner, ' ', p_state,
    case
      when c_lock_key is not null
        then concat(' for the lock key ', c_lock_key, ' of tenant ' || mdm._tenant_name(p_cool_down.tenant_id))
      when p_cool_down.per_tenant
        then coalesce(' for tenant ' || mdm._tenant_name(p_cool_down.tenant_id), ' for the jobs without a tenant')
    end,
    case
      when p_cool_down.per_tenant or mdm.bound_tenants() is null
        then ': ' || nullif(left(p_cool_down.reason, 300), '')
    end);
end
$$;

-- Returns whether a cool-down covers a job now, or did so recently enough to explain its wait.
-- The jobs that have piled up need a while to drain. So a series of cool-downs still explains a wait after its end, for
-- as long as the series itself has lasted.
create or replace function mdm._has_waited_for_cool_down(p_job mdm.aa_job, p_warn_after interval)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  return exists (
    select
    from mdm.aa_job_kind k
    cross join lateral mdm._latest_cool_down(k, p_job.tenant_id, p_job.lock_key, c_now - p_warn_after) c
    where k.job_kind = p_job.job_kind
      and mdm._is_member_or_cooled(k)
      and c.ends_at + (c.ends_at - mdm._series_start(c)) > c_now);
end
$$;

-- Returns whether a job in the scope of a cool-down may have been done after p_since.
-- If the jobs of other tenants or lock keys fill the sample, nothing is known, and the answer is yes.
create or replace function mdm._may_have_finished_jobs(p_cool_down mdm.aa_job_cool_down, p_since timestamptz)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    select
    from mdm._recently_done_jobs(p_cool_down.limit_name, p_since) d
    where mdm._is_in_scope(p_cool_down, d.tenant_id, d.lock_key)
      or d.is_last_sampled);
end
$$;

-- Reports the cool-downs that have held back a kind's jobs for two hours, or have followed each other for its
-- warn_after without a job being done.
-- This starts from the cool-downs, and not from overdue jobs. A throttled job goes to the back of its queue, so in a
-- short queue none ever becomes overdue.
create or replace function mdm._check_cool_downs(p_kind mdm.aa_job_kind)
returns setof mdm._incident
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_counted constant int := 1000;
  c_scopes constant int := 20;
  c_reported constant int := 3;
  c_now constant timestamptz := clock_timestamp();
  c_since constant timestamptz := c_now - mdm._series_gap();
  c_long constant interval := greatest(p_kind.warn_after, '2 hours');
  c_bound constant uuid[] := mdm.bound_tenants();
begin
  return query
    with latest as (
      select distinct on (c.limit_name, c.per_tenant, c.tenant_id) c as cool_down, c.*, mdm._series_start(c) as since,
        n.name as owner, mdm._key_in_name(c.limit_name) as lock_key
      from (values (p_kind.shared_limit), (case when p_kind.has_cool_downs then p_kind.job_kind end)) n (name)
      cross join lateral (
        select a.id from mdm.aa_job_cool_down a
        where a.limit_name = n.name and not a.per_tenant and mdm._tenant_or_nil(a.tenant_id) = mdm._tenant_or_nil(null)
          and a.ends_at > c_since
        union all
        select a.id from mdm.aa_job_cool_down a
        where a.limit_name = n.name and a.per_tenant and a.ends_at > c_since
          and (c_bound is null or mdm._tenant_or_nil(a.tenant_id) = any (c_bound))
        union all
        select a.id from mdm._key_cool_downs(n.name, c_since) a
        where c_bound is null or mdm._tenant_or_nil(a.tenant_id) = any (c_bound)) r
      join mdm.aa_job_cool_down c on c.id = r.id
      order by c.limit_name, c.per_tenant, c.tenant_id, c.ends_at desc),
    suspect as materialized (
      select l.*
      from latest l
      where (l.ends_at > c_now or l.repeats_since is not null)
        and (l.since <= c_now - c_long or l.since <= l.started_at - p_kind.warn_after)
      order by l.since
      limit c_scopes),
    judged as materialized (
      select s.*,
        s.since <= s.started_at - p_kind.warn_after
          and not mdm._may_have_finished_jobs(s.cool_down, s.started_at - p_kind.warn_after) as is_futile,
        -- The job that started it may be having its next try. EXISTS could become a hash of the whole table.
        greatest((s.job_kind = p_kind.job_kind
            and (select j.completed_at is null from mdm.aa_job j where j.id = s.job_id) is true)::int,
          case
            when s.lock_key is not null then (
              select count(*)
              from mdm._waiting_jobs(mdm._key_limit(s.tenant_id, s.lock_key), c_counted) w
              where (select j.job_kind from mdm.aa_job j where j.id = w.id) = p_kind.job_kind)
            when s.per_tenant
              then (select count(*) from mdm._waiting_jobs(mdm._tenant_limit(s.tenant_id, p_kind.job_kind), c_counted))
            else mdm.count_jobs(p_kind.job_kind, 'due', c_counted)
          end) as jobs
      from suspect s)
    select p_kind.job_kind, 'long_wait', j.tenant_id, j.jobs, date_trunc('second', c_now - j.since)::text,
      format('Jobs are waiting too long: %s. %s', p.problem, case
        when j.is_futile then 'No job gets through. Fix the cause.'
        when j.repeats_since is null then format('It ends at %s. See "jobrunner cool-downs" to end it sooner.',
          date_trunc('second', j.ends_at))
        else format('Set a rate that the provider accepts with "jobrunner limit %s%s".', j.owner,
          case when j.lock_key is null then ' --tenant ' || j.tenant_id::text else ' --max-rate-per-lock-key RATE' end)
      end),
      format('%s waits: %s', p_kind.job_kind, p.problem), j.since, null::bigint, 'cooling down', j.is_futile
    from judged j
    cross join lateral mdm._describe_cool_down(j.cool_down, p_kind, format('has been cooling down%s over the last %s',
      case when j.repeats_since is not null then ' repeatedly' end, mdm._spoken(c_now - j.since))) p (problem)
    where j.jobs > 0
      and (j.is_futile or j.since <= c_now - c_long)
    order by j.is_futile desc, j.since
    limit c_reported;
end
$$;
