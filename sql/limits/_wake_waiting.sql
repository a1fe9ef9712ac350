-- Wakes the jobs that are next for the lock keys and limits of these jobs. After a run (p_ended) it waits for claims in flight, because the
-- jobs that they park must be woken too. Other callers wait for nobody; maintenance finds what they miss.
create or replace function mdm._wake_waiting(p_job_ids bigint[], p_ended boolean, p_but bigint[] default '{}')
returns void
language plpgsql
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_limits record := mdm._limits_among(p_job_ids);
begin
  if v_limits.o_limited_kinds is not null then
    -- no job is parked for max_running: claims skip the kind
    perform mdm._notify_runners(k.job_kind) from unnest(v_limits.o_limited_kinds) k (job_kind);
  end if;
  -- an older snapshot does not see who waits
  if v_limits.o_ids is null or current_setting('transaction_isolation') <> 'read committed' then
    return;
  end if;
  if p_ended then
    perform mdm._lock_limits(v_limits.o_lock_nos, true);
  end if;

  if v_limits.o_by_key then
    perform mdm._unpark_jobs(array_agg(n.id), jsonb_object_agg(k.name, k.claimed_from))
    from (
      select mdm._limit_name('key', j.tenant_id, j.lock_key) as name, j.tenant_id, j.lock_key,
        max(j.available_at) filter (where j.completed_at is not null) as claimed_from
      from mdm.aa_job j
      where j.id = any (p_job_ids)
        and exists (select from mdm._waiting_jobs(mdm._limit_name('key', j.tenant_id, j.lock_key), 1))
      group by j.tenant_id, j.lock_key) k
    cross join lateral unnest(mdm._next_of_key(k.tenant_id, k.lock_key, '{}', p_but)) n (id);
  end if;
  if v_limits.o_by_tenant then
    perform mdm._unpark_jobs(array_agg(n.id), jsonb_object_agg(t.name, t.claimed_from))
    from mdm._tenant_slots(p_job_ids) t
    cross join lateral (
      select w.id
      from mdm._waiting_jobs(t.name, null) w
      where w.id <> all (p_but)
      order by w.priority, w.due_at, w.id
      limit t.free) n;
  end if;
end
$$;

comment on function mdm._wake_waiting(bigint[], boolean, bigint[]) is
  'Wakes the jobs, except p_but, that are next for a lock key or limit of these jobs; p_ended: their runs have just ended. Private.';
