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
-- FOR KEY SHARE passes an open update. But if that transaction has then deleted the row, it waits in spite of SKIP
-- LOCKED. FOR SHARE never waits, but skips every endpoint that is being edited, so it is only the fallback.
create or replace function mdm._try_lock_endpoints(p_endpoint_ids uuid[])
returns uuid[]
language plpgsql
set lock_timeout = '10ms'
as $$
begin
  if coalesce(p_endpoint_ids, '{}') = '{}' or not mdm._can_lock_endpoints() then
    return array[]::uuid[];
  end if;
  return array(
    select u.id
    from unnest(p_endpoint_ids) u (id)
    where not exists (select from mdm.aa_webhook_endpoint w where w.id = u.id for key share skip locked));
exception
  when lock_not_available then
    return array(
      select u.id
      from unnest(p_endpoint_ids) u (id)
      where not exists (select from mdm.aa_webhook_endpoint w where w.id = u.id for share skip locked));
end
$$;

-- Returns the results whose deliveries this lease holds. A worker must not lock other rows by naming them.
create or replace function mdm._held_results(p_job_id bigint, p_lease_no bigint, p_results jsonb)
returns table (event_id bigint, endpoint_id uuid, has_failed boolean)
language sql
stable
parallel safe
as $$
  select r.event_id, r.endpoint_id, r.error is not null or r.status not between 200 and 299
  from jsonb_to_recordset(p_results) as r (event_id bigint, endpoint_id uuid, status int, error text)
  cross join lateral (
    select
    from mdm.aa_webhook_delivery d
    where (d.event_id, d.endpoint_id) between (r.event_id, r.endpoint_id) and (r.event_id, r.endpoint_id)
      and (d.job_id, d.lease_no) is not distinct from (p_job_id, p_lease_no)
    offset 0) held;
$$;

-- Locks the deliveries and endpoints that these results will change, without waiting. Returns the endpoints of which it
-- has skipped a row.
create or replace function mdm._try_lock_results(p_job_id bigint, p_lease_no bigint, p_results jsonb)
returns uuid[]
language plpgsql
as $$
declare
  v_ids uuid[];
  v_failed_ids uuid[];
  v_skipped_ids uuid[];
begin
  select array_agg(distinct r.endpoint_id), array_agg(distinct r.endpoint_id) filter (where r.has_failed),
    array_agg(distinct r.endpoint_id) filter (where not exists (
      select
      from mdm.aa_webhook_delivery d
      where (d.event_id, d.endpoint_id) between (r.event_id, r.endpoint_id) and (r.event_id, r.endpoint_id)
      for no key update skip locked))
  into v_ids, v_failed_ids, v_skipped_ids
  from mdm._held_results(p_job_id, p_lease_no, p_results) r;
  if mdm._can_lock_endpoints() then
    -- A healthy endpoint is not written, so an open transaction that edits it delays nothing.
    v_skipped_ids := v_skipped_ids || array(
      select u.id
      from unnest(v_ids) u (id)
      cross join lateral (select e.failures from mdm.aa_webhook_endpoint e where e.id = u.id offset 0) w
      where case when w.failures > 0 or u.id = any (v_failed_ids) then not exists (
        select from mdm.aa_webhook_endpoint e where e.id = u.id for no key update skip locked) end);
  end if;
  return array(select distinct unnest(v_skipped_ids));
end
$$;
