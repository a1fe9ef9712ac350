-- Checks a sample of the invariants, at a cost that does not grow with the table. Successive calls cycle through the
-- jobs by ID, and compare the audit log with the jobs that finished since the last call. Violations are reported and
-- stored, never repaired. A tenant-bound login would skip the jobs that it cannot see, so it leaves the check to
-- others.
create or replace function mdm.watch_invariants()
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_rows constant int := 10000;
  c_jobs constant int := 20000;
  c_entries constant int := 25000;
  -- A job's transaction may commit some time after its completed_at.
  c_overlap constant interval := interval '1 minute';
  v_now timestamptz := clock_timestamp();
  v_locked boolean;
  v_last mdm.aa_job_upkeep;
  v_since timestamptz;
  v_audit record;
  v_after bigint;
  v_to bigint;
  v_has_more boolean;
  v_found record;
  v_count int := 0;
begin
  if mdm.bound_tenants() is not null then
    return 0;
  end if;
  v_locked := mdm._try_lock_maintenance();
  if not v_locked then
    return 0;
  end if;
  select u.* into v_last from mdm.aa_job_upkeep u where u.part = 'invariants';
  if v_now >= v_last.last_at and v_now < v_last.next_at then
    return 0;
  end if;

  v_after := coalesce(v_last.last_id, -9223372036854775808);
  select max(i.id), count(*) = c_rows
  into v_to, v_has_more
  from (
    select j.id
    from mdm.aa_job j
    where j.id > v_after
    order by j.id
    limit c_rows) i;
  v_since := greatest(least(coalesce(v_last.last_at, '-infinity'), v_now) - c_overlap, v_now - interval '1 hour');
  select s.o_since, s.o_entry
  into v_audit
  from mdm._audit_slice(v_since, c_jobs, c_entries) s;

  for v_found in
    select c.name, c.violations, c.sample
    -- The range includes the gaps between IDs, where deleted jobs may have left steps behind.
    from mdm.check_job_invariants(v_audit.o_since, v_after + 1, case when v_has_more then v_to end, v_audit.o_entry) c
    where c.violations > 0
  loop
    raise warning 'invariant % does not hold: % jobs, %', v_found.name, v_found.violations, v_found.sample
      using hint = 'Inspect these jobs before changing them. See docs/operate/monitoring.md#check-consistency.';
    insert into mdm.aa_job_violation as v (name, found_at, violations, sample)
    values (v_found.name, v_now, v_found.violations, v_found.sample)
    on conflict (name) do update
    set found_at = excluded.found_at,
      violations = excluded.violations,
      sample = excluded.sample;
    v_count := v_count + v_found.violations;
  end loop;

  -- Run at most once a minute, and for at most 1% of the time.
  insert into mdm.aa_job_upkeep as u (part, last_at, last_jobs, last_id, next_at)
  values ('invariants', v_now, v_count, case when v_has_more then v_to end,
    clock_timestamp() + greatest(interval '1 minute', 100 * (clock_timestamp() - v_now)))
  on conflict (part) do update
  set last_at = excluded.last_at,
    last_jobs = excluded.last_jobs,
    last_id = excluded.last_id,
    next_at = excluded.next_at;
  return v_count;
end
$$;

comment on function mdm.watch_invariants() is
  'Runs mdm.check_job_invariants on the next 10,000 jobs and on recently finished ones, at most once a minute, and '
  'returns the number of violations. Each violated invariant raises a warning and is stored in aa_job_violation, '
  'which v_job_health shows for a day. Part of mdm.cleanup_jobs. Does nothing for a login that is bound to tenants.';
