-- Tokens for work. A claim takes one token for each job. A job that makes many calls to a provider pays for them from
-- the same buckets (_buckets.sql), one token for each "unit" of its work: with take_token if it works for its own
-- tenant, and with take_tokens if it works for many. Writes aa_job_bucket.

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
