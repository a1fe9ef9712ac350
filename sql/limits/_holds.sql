-- Adds and deletes holds. When a running job is cancelled or times out, its lease ends at once, but its handler may
-- take a while to stop. A "hold" is a row that keeps the job's lock key and its slots in concurrency limits occupied
-- meanwhile, so that the next job does not overlap with that handler. The runner ends the hold through sync_holds. If
-- the runner has died, the periodic sweep (_sweep.sql) deletes the hold. Writes aa_job_hold and aa_job_wake_up.

-- Adds a hold for each of these running jobs that has a lock key or limit.
-- Only a live runner that has called sync_holds, and is therefore listed in aa_job_hold_runner, gets holds. Any other
-- worker would never end its holds.
create or replace function mdm._add_holds(p_runner_id text, p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  insert into mdm.aa_job_hold (lease_no, job_id, job_kind, tenant_id, lock_key, runner_id)
  select j.lease_no, j.id, j.job_kind, j.tenant_id, j.lock_key, j.claimed_by
  from mdm.aa_job j
  where j.id = any (p_job_ids)
    and j.claimed_by = p_runner_id
    and j.completed_at is null
    and (j.lock_key is not null
      or j.limited_by is not null
      -- The limit may have been set after the claim.
      or (select k.limited or k.shared_limit is not null from mdm.aa_job_kind k where k.job_kind = j.job_kind))
    and exists (select from mdm._live_runners() r where r.runner_id = p_runner_id)
    and exists (select from mdm.aa_job_hold_runner h where h.runner_id = p_runner_id)
  on conflict (lease_no) do nothing;
end
$$;

-- Deletes the holds of p_runner_id for the leases in p_lease_nos, and all holds of other runners that are not alive.
-- Returns the IDs of the holds' jobs, or NULL if it has deleted none.
-- The function skips locked rows, and requests wake-ups for the lock keys and tenant limits that have become free. It
-- builds those requests from the holds instead of calling _request_wake_ups, because the holds' jobs may have been
-- deleted.
create or replace function mdm._drop_holds(p_runner_id text, p_lease_nos bigint[])
returns bigint[]
language plpgsql
set jit = off
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
  v_job_ids bigint[];
begin
  with dropped as (
    delete from mdm.aa_job_hold d
    where d.lease_no = any (array(
      select h.lease_no
      from mdm.aa_job_hold h
      where case
        when h.runner_id = p_runner_id
          then h.lease_no = any (p_lease_nos) and (v_bound is null or h.tenant_id = any (v_bound))
        -- Even a login that is restricted to some tenants drops these holds for all tenants, because they take up slots
        -- that all tenants of the kind share, including the login's own.
        else h.runner_id not in (select r.runner_id from mdm._live_runners() r)
      end
      for update skip locked))
    returning d.job_id, d.job_kind, d.tenant_id, d.lock_key),
  requested as (
    insert into mdm.aa_job_wake_up (name, tenant_id)
    select l.name, d.tenant_id
    from dropped d
    cross join lateral (
      values (mdm._key_limit(d.tenant_id, d.lock_key)), (mdm._tenant_limit(d.tenant_id, d.job_kind))
      union
      select mdm._tenant_limit(d.tenant_id, m.job_kind)
      from mdm.aa_job_kind k
      cross join lateral unnest(mdm._members_of(k.shared_limit)) m (job_kind)
      where k.job_kind = d.job_kind) l (name)
    where l.name is not null)
  select array_agg(distinct d.job_id)
  into v_job_ids
  from dropped d;
  return v_job_ids;
end
$$;
