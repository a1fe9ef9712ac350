-- Acting on a whole tenant.

-- Raises MJ007 if the login is bound to other tenants.
create or replace function mdm._refuse_other_tenant(p_tenant_id uuid)
returns void
language plpgsql
as $$
begin
  if p_tenant_id <> all (mdm.bound_tenants()) then
    perform mdm._raise('MJ007', format('this login is not bound to tenant %s', p_tenant_id), null,
      'Use a login that is bound to this tenant, or to none.');
  end if;
end
$$;

-- How often a purge starts again after a deadlock.
-- A purge locks jobs in the order of id. But a transaction that holds one job can then wait for an older one, when it
-- enqueues with that job's idempotency key, as a workflow does for its children. No order rules that deadlock out, so
-- the purge releases its jobs and starts again.
create or replace function mdm._most_purge_deadlocks()
returns int
language sql
immutable
parallel safe
as $$
  select 3;
$$;

-- Locks and returns the jobs of a tenant that follow p_after_id, in the order of id.
-- Every job meets the last condition. It lets the planner combine three partial indexes instead of reading the table.
create or replace function mdm._lock_tenant_jobs(p_tenant_id uuid, p_after_id bigint)
returns table (id bigint, status mdm.job_status)
language plpgsql
set plan_cache_mode = force_custom_plan
as $$
begin
  return query
    select j.id, j.status
    from mdm.aa_job j
    where j.tenant_id = p_tenant_id
      and j.id > p_after_id
      and (j.status = 'pending' or j.status = 'running' or j.completed_at is not null)
    order by j.id
    for update;
end
$$;

-- Locks all jobs of a tenant in the order of id, cancels the running ones, and counts them all.
-- A job that ends while this waits for its lock may leave a successor or children, so it goes on with the newer jobs
-- until there are none. Only a producer that never pauses uses up the rounds. Pending jobs need no more than their
-- lock: cancelling each before the purge would only keep the locks for longer.
create or replace function mdm._lock_and_stop_tenant(p_tenant_id uuid, p_reason text)
returns bigint
language plpgsql
as $$
declare
  c_max_rounds constant int := 100;
  v_last_id bigint := 0;
  v_locked bigint := 0;
  v_running bigint[];
begin
  for i in 1 .. c_max_rounds loop
    select max(l.id), v_locked + count(*), array_agg(l.id) filter (where l.status = 'running')
    into v_last_id, v_locked, v_running
    from mdm._lock_tenant_jobs(p_tenant_id, v_last_id) l;
    exit when v_last_id is null;
    perform mdm._stop_locked(v_running, p_reason, null);
  end loop;
  return v_locked;
end
$$;
