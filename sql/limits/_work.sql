-- Tokens for work. A claim takes one token for each job. A job that makes many calls to a provider pays for them from
-- the same buckets (_buckets.sql), one token for each "unit" of its work: with take_token or request_token if it
-- works for its own tenant, and with take_tokens if it works for many. Writes aa_job_bucket.

-- Returns the buckets from which these units of work take tokens, each with the positions of its units.
-- p_tenant_ids has the tenant of each unit. The tenants' own rates always count here, because a runner's buckets know
-- only the tenant of the job. As in _buckets_of_jobs, the result can include a bucket to which no rate applies.
create or replace function mdm._buckets_of_work(p_job_kind text, p_tenant_ids uuid[])
returns table (of_limit mdm._limit, scope text, tenant_id uuid, units int[])
language plpgsql
stable
parallel safe
as $$
declare
  v_limit mdm._limit;
begin
  for v_limit in select l.* from mdm._limits_of_kinds(array[p_job_kind]) l loop
    v_limit.has_tenant_rates := true;
    return query
      select v_limit, 'kind', null::uuid, array(select generate_subscripts(p_tenant_ids, 1))
      where v_limit.max_rate is not null
        or v_limit.cool_down_names is not null
      union all
      select v_limit, 'tenant', t.id, t.units
      from (
        select u.id, array_agg(u.unit::int order by u.unit) as units
        from unnest(p_tenant_ids) with ordinality u (id, unit)
        group by u.id) t
      where (select m.is_possible from mdm._may_have_tenant_bucket(v_limit, t.id) m);
  end loop;
end
$$;

-- Returns the number of the row of aa_job_lock that guards a bucket.
create or replace function mdm._lock_no_of_bucket(p_limit mdm._limit, p_scope text, p_tenant_id uuid)
returns int
language sql
stable
parallel safe
as $$
  select mdm._lock_no(case p_scope
    when 'kind' then mdm._kind_limit(p_limit.lock_name)
    when 'key' then mdm._key_limit(p_tenant_id, mdm._key_in_name(p_limit.name))
    else mdm._tenant_limit(p_tenant_id, p_limit.lock_name)
  end);
$$;

-- Locks these rows of aa_job_lock until the transaction ends, and waits for them if necessary.
-- That cannot deadlock, for the reasons given at _refund_tokens, as long as a transaction does it only once.
create or replace function mdm._lock_buckets(p_lock_nos int[])
returns void
language plpgsql
as $$
begin
  if not mdm._is_read_committed() then
    raise exception using errcode = 'MJ005', message = 'tokens can be taken only under READ COMMITTED',
      hint = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
  end if;
  perform from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos) order by l.lock_no for update;
end
$$;

-- Locks the buckets of a job, and returns whether it has any.
create or replace function mdm._lock_buckets_of_job(p_job_id bigint)
returns boolean
language plpgsql
as $$
declare
  v_lock_nos int[];
begin
  select array_agg(mdm._lock_no_of_bucket(b.of_limit, b.scope, b.tenant_id))
  into v_lock_nos
  from mdm._buckets_of_jobs(array[p_job_id]) b;
  if v_lock_nos is not null then
    perform mdm._lock_buckets(v_lock_nos);
  end if;
  return v_lock_nos is not null;
end
$$;

-- Returns whether a job's kind is paused, or a concurrency limit of 0 holds the job.
-- In a kind with a work_function, the tenants' limits apply to the work instead.
create or replace function mdm._is_paused_or_held(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    select
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.id = p_job_id
      and (mdm._is_paused(k, clock_timestamp()) or exists (
        select
        from mdm._limits_of_kinds(array[j.job_kind]) l
        where l.max_running = 0
          or (k.work_function is null and mdm._max_running_of_tenant(l, j.tenant_id) = 0))));
end
$$;

-- Returns the buckets that limit a running job, each with the time from which it has a token for a job that waits.
-- Unlike a claim, such a job may take a token that is being kept. The time is infinity at a rate of 0.
create or replace function mdm._next_tokens_of_job(p_job_id bigint)
returns table (of_limit mdm._limit, scope text, tenant_id uuid, ready_at timestamptz)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select b.of_limit, b.scope, b.tenant_id, case
      when t.o_spare = mdm._token_is_kept()
        then t.o_ready_at - mdm._token_kept_for((mdm._rate_of(b.of_limit, b.scope, b.tenant_id)).o_per_second)
      else coalesce(t.o_ready_at, 'infinity')
    end
    from mdm._buckets_of_jobs(array[p_job_id]) b
    cross join lateral mdm._bucket(b.of_limit, b.scope, b.tenant_id) t
    where t.o_available is not null;
end
$$;

-- Keeps the next token of a locked bucket from claims, for a job that needs it p_lead after it is available.
-- That lead comes from the job's other rates. The token is kept only if it is the last one, and if the bucket would not
-- gain another meanwhile. Otherwise a tenant with a slow rate would stop the whole kind while it waits.
create or replace function mdm._keep_token(p_limit mdm._limit, p_scope text, p_tenant_id uuid, p_lead interval)
returns void
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_rate record := mdm._rate_of(p_limit, p_scope, p_tenant_id);
  v_bucket record := mdm._bucket(p_limit, p_scope, p_tenant_id);
  -- The time of the row moves up to now, because the token is kept for only a moment after that time.
  v_tokens_at timestamptz := greatest(v_bucket.o_tokens_at, c_now);
  v_tokens float8 := v_bucket.o_tokens + v_rate.o_per_second * date_part('epoch', v_tokens_at - v_bucket.o_tokens_at);
begin
  if v_bucket.o_available <= 1 and v_rate.o_per_second * date_part('epoch', p_lead) < 1
    and p_lead < mdm._token_kept_for(v_rate.o_per_second)
  then
    perform mdm._replace_bucket(v_bucket.o_id, row(v_bucket.o_name, null, mdm._owner_in_name(p_limit.name), p_tenant_id,
      mdm._token_is_kept(), least(v_tokens, v_rate.o_burst), v_tokens_at, v_bucket.o_wake_at)::mdm.aa_job_bucket);
  end if;
end
$$;
