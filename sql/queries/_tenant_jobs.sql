-- The searches behind get_jobs.

-- Returns the highest IDs below p_before of a tenant's jobs, whether or not the login may see them.
-- Each status has its own index. Only that of finished jobs is in the order of id, so the tenant's pending jobs are
-- sorted. Under the tenant policy a status is no index condition, so this reads past the policy: the caller applies it.
create or replace function mdm._newest_jobs_of_tenant(
  p_tenant_id uuid,
  p_kinds text[],
  p_states mdm.job_status[],
  p_before bigint,
  p_limit int)
returns bigint[]
language plpgsql
stable
parallel safe
set enable_sort = off
set jit = off
as $$
declare
  v_ids bigint[];
begin
  -- The page is cut in a second statement, because the penalty of its sort would hide the cost of a wrong index.
  v_ids := array(
    (select j.id
    from mdm._all_jobs j
    where 'pending' = any (p_states)
      and j.status = 'pending'
      and j.tenant_id between p_tenant_id and p_tenant_id
      and (j.job_kind = any (p_kinds)) is true
    order by j.tenant_id)
    union all
    select r.id
    from unnest(p_kinds) k (job_kind)
    cross join lateral mdm._claimed_jobs(k.job_kind) r
    where 'running' = any (p_states) and r.tenant_id = p_tenant_id
    union all
    select f.id
    from unnest(p_kinds) k (job_kind)
    cross join unnest(p_states) s (status)
    cross join lateral (
      select j.id
      from mdm._all_jobs j
      where j.completed_at is not null
        and j.tenant_id = p_tenant_id
        and j.job_kind = k.job_kind
        and j.status between s.status and s.status
        and j.id < p_before
      order by j.status desc, j.id desc
      limit p_limit) f
    where s.status not in ('pending', 'running'));
  return array(select n.id from (select unnest(v_ids)) n (id) where n.id < p_before order by n.id desc limit p_limit);
end
$$;

-- Returns the highest IDs below p_before of the jobs without a tenant, like _newest_jobs_of_tenant. It finds done jobs
-- only among the 100,000 jobs before p_before.
-- An index of the jobs without a tenant would slow down every plain job, so the next jobs by ID are searched first.
-- Beyond those, the indexes of each status find all but the done jobs, which are too many to sort.
create or replace function mdm._newest_jobs_without_tenant(
  p_kinds text[],
  p_states mdm.job_status[],
  p_before bigint,
  p_limit int)
returns bigint[]
language plpgsql
stable
parallel safe
set enable_sort = off
set jit = off
as $$
declare
  c_searched constant int := 100000;
  v_ids bigint[];
begin
  v_ids := array(
    select n.id
    from (
      select j.id, j.tenant_id, j.job_kind, j.status
      from mdm._all_jobs j
      where j.id < p_before
      order by j.id desc
      limit c_searched) n
    where n.tenant_id is null and n.job_kind = any (p_kinds) and n.status = any (p_states)
    order by n.id desc
    limit p_limit);
  -- Older jobs on a short page would make the next page skip the done jobs in between.
  if cardinality(v_ids) = p_limit or (v_ids <> '{}' and 'done' = any (p_states)) then
    return v_ids;
  end if;

  v_ids := array(
    select n.id
    from unnest(p_kinds) k (job_kind)
    cross join lateral (
      select u.id, u.tenant_id
      from mdm._unparked_jobs(k.job_kind, mdm._times_since('-infinity')) u
      where 'pending' = any (p_states)
      union all
      select p.id, p.tenant_id from mdm._parked_jobs(k.job_kind) p where 'pending' = any (p_states)
      union all
      select r.id, r.tenant_id from mdm._claimed_jobs(k.job_kind) r where 'running' = any (p_states)
      union all
      select j.id, j.tenant_id
      from mdm._all_jobs j
      where p_states && '{dlq,failed}'
        and j.status in ('dlq', 'failed') and j.status = any (p_states) and j.job_kind = k.job_kind
      offset 0) n
    where n.tenant_id is null and n.id < p_before);
  return array(select n.id from (select unnest(v_ids)) n (id) order by n.id desc limit p_limit);
end
$$;
