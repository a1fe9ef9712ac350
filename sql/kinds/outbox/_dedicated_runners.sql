-- Runners of some tenants. They cannot claim the jobs that writers enqueue, which have no tenant, and get their own.

-- Enqueues a job if these tenants (NULL = all) have due work and no due job, and returns 1 if it did.
-- This is the kind's work_function.
-- NULL comes from a new runner or a changed limit, and then any open work gets a job, which plans the next run anew.
-- Work that is not due may have had no job under the old limit, and a job that is due or running may still see that.
create or replace function mdm._enqueue_for_due_webhooks(p_tenant_ids uuid[])
returns int
language plpgsql
as $$
declare
  v_tenant_id uuid;
begin
  if not mdm._is_enabled('outbox_dispatch') then
    return 0;
  end if;
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  if p_tenant_ids is null then
    if not mdm._has_work_except('{}') then
      return 0;
    end if;
    perform mdm.enqueue_once('outbox_dispatch');
    return 1;
  end if;
  if mdm._has_new_events('infinity', p_tenant_ids) then
    return mdm._enqueue_dispatch_unless_due(p_tenant_ids)::int;
  end if;
  select d.tenant_id
  into v_tenant_id
  from (select n.* from mdm._next_deliveries(p_tenant_ids) n offset 0) d
  where case
    when greatest(d.due_at, d.ready_at) <= clock_timestamp() then not mdm._is_endpoint_busy(d.endpoint_id)
  end
  limit 1;
  if not found then
    return 0;
  end if;
  -- With this tenant, only a runner that can do the work gets the job.
  return mdm._enqueue_dispatch_unless_due(array[v_tenant_id])::int;
end
$$;

-- Deletes up to p_limit of the writers' jobs while only runners of some tenants serve the kind, and returns how many.
-- One job stays while a tenant without a runner has work, so that no_runner warns, and the next runner finds it.
create or replace function mdm._drop_spare_dispatches(p_limit int)
returns int
language plpgsql
as $$
declare
  c_live_since constant timestamptz := clock_timestamp() - interval '90 seconds';
  v_served uuid[];
  v_are_all_dedicated boolean;
  v_count int;
begin
  select array_agg(t.id), bool_and(r.tenant_ids is not null)
  into v_served, v_are_all_dedicated
  from mdm.aa_job_runner r
  left join lateral unnest(r.tenant_ids) t (id) on true
  where r.expires_at > c_live_since
    and r.seen_at > c_live_since
    and 'outbox_dispatch' = any (r.kinds);
  if v_are_all_dedicated is not true or mdm.bound_tenants() is not null then
    return 0;
  end if;
  v_count := mdm.drop_spare_jobs('outbox_dispatch', mdm._has_work_except(v_served), p_limit);
  -- A writer may have committed between the question and the deletion.
  if v_count > 0 and mdm._has_work_except(v_served) then
    perform mdm._enqueue_dispatch_unless_due(null);
  end if;
  return v_count;
end
$$;

-- Returns whether there is a new event, or an open delivery of any tenant but these that is neither held nor paused for
-- good.
create or replace function mdm._has_work_except(p_tenant_ids uuid[])
returns boolean
language plpgsql
as $$
begin
  return mdm._has_new_events('infinity', mdm.bound_tenants()) or exists (
    select from mdm._next_deliveries(mdm.bound_tenants()) d where (d.tenant_id = any (p_tenant_ids)) is not true);
end
$$;

-- Passes on the due work that a job of these tenants leaves to other runners.
-- A writer that is bound to several tenants gives its job one of them, whichever tenants its events have.
create or replace function mdm._pass_on_other_work(p_tenant_ids uuid[])
returns void
language plpgsql
as $$
declare
  c_limit constant int := 1000;
  c_bound constant uuid[] := mdm.bound_tenants();
  v_tenant_id uuid;
begin
  select d.tenant_id
  into v_tenant_id
  from mdm._next_deliveries(c_bound) d
  where d.tenant_id <> all (p_tenant_ids)
    and d.due_at <= clock_timestamp()
  limit 1;
  if found then
    perform mdm._enqueue_dispatch_unless_due(case when c_bound is not null then array[v_tenant_id] end);
  end if;
  perform mdm._drop_spare_dispatches(c_limit);
end
$$;
