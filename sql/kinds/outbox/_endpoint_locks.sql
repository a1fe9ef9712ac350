-- A transaction that deletes an endpoint locks it and its deliveries, in either order, and may stay open for long.
-- One job posts for all tenants, so it must not wait for that transaction. It takes these locks before it writes, and
-- leaves the work of a locked endpoint for later.

-- Returns whether rows of aa_webhook_endpoint can be locked. PostgreSQL refuses that for many views that only a trigger
-- makes writable.
create or replace function mdm._can_lock_endpoints()
returns boolean
language sql
stable
parallel safe
as $$
  select pg_relation_is_updatable('mdm.aa_webhook_endpoint', false) <> 0;
$$;

-- Locks these endpoints against deletion, without waiting. Returns those that it has skipped, or that are gone.
create or replace function mdm._try_lock_endpoints(p_endpoint_ids uuid[])
returns uuid[]
language plpgsql
as $$
begin
  if coalesce(p_endpoint_ids, '{}') = '{}' or not mdm._can_lock_endpoints() then
    return array[]::uuid[];
  end if;
  return array(
    select u.id
    from unnest(p_endpoint_ids) u (id)
    where not exists (select from mdm.aa_webhook_endpoint w where w.id = u.id for key share skip locked));
end
$$;

-- Locks the deliveries and endpoints that these results will change, without waiting. Returns the endpoints of which it
-- has skipped a row.
create or replace function mdm._try_lock_results(p_job_id bigint, p_lease_no bigint, p_results jsonb)
returns uuid[]
language plpgsql
as $$
declare
  v_skipped_ids uuid[];
begin
  -- A row that can be read but not locked belongs to another transaction.
  v_skipped_ids := array(
    select distinct r.endpoint_id
    from jsonb_to_recordset(p_results) as r (event_id bigint, endpoint_id uuid)
    left join lateral (
      select true
      from mdm.aa_webhook_delivery d
      where (d.event_id, d.endpoint_id) between (r.event_id, r.endpoint_id) and (r.event_id, r.endpoint_id)
        and (d.job_id, d.lease_no) is not distinct from (p_job_id, p_lease_no)
      for no key update skip locked) l (is_ours) on true
    where case when l.is_ours is null then exists (
      select
      from mdm.aa_webhook_delivery d
      where (d.event_id, d.endpoint_id) between (r.event_id, r.endpoint_id) and (r.event_id, r.endpoint_id)
        and (d.job_id, d.lease_no) is not distinct from (p_job_id, p_lease_no)
      offset 0) end);
  if not mdm._can_lock_endpoints() then
    return v_skipped_ids;
  end if;
  -- A healthy endpoint is not written, so an open transaction that edits it delays nothing.
  return array(
    select unnest(v_skipped_ids)
    union
    select r.endpoint_id
    from (
      select p.endpoint_id, bool_or(p.error is not null or p.status not between 200 and 299) as has_failed
      from jsonb_to_recordset(p_results) as p (endpoint_id uuid, status int, error text)
      group by p.endpoint_id) r
    cross join lateral (select e.failures from mdm.aa_webhook_endpoint e where e.id = r.endpoint_id offset 0) w
    where case when r.has_failed or w.failures > 0 then not exists (
      select from mdm.aa_webhook_endpoint e where e.id = r.endpoint_id for no key update skip locked) end);
end
$$;
