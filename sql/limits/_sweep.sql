-- The guarantee that no job stays parked once it may run. A sweep reads only the current state, so it does not matter
-- why a wake-up was missed. It waits for nobody: the next sweep finds what this one skips. Claims run it, so it needs
-- neither maintenance nor a particular runner. Writes aa_job, aa_job_hold and aa_job_sweep.
--
-- Rejected: waiting for locked jobs lets a producer block completions, and a table of wake-up requests adds a write to
-- every completion. Both miss the cases without a completion, such as a runner that exits.
--
-- Each session keeps its timer in settings: mdm.sweep_at (seconds since 1970), mdm.sweep_is_slow and mdm.sweep_seconds.

create or replace function mdm._longest_sweep_pause()
returns interval
language sql
immutable
parallel safe
as $$
  select interval '10 seconds';
$$;

comment on function mdm._longest_sweep_pause() is
  'No pause between sweeps is longer. One that ends later means that the clock was set back, and is ignored. Private.';

create or replace function mdm._is_sweep_due(p_overdue_by interval)
returns boolean
language sql
as $$
  select (to_timestamp(nullif(current_setting('mdm.sweep_at', true), '')::float8) - clock_timestamp()
    between -p_overdue_by and mdm._longest_sweep_pause()) is not true;
$$;

comment on function mdm._is_sweep_due(interval) is
  'Whether this session''s pause between sweeps ended at least p_overdue_by ago. Private.';

create or replace function mdm._is_sweep_forced()
returns boolean
language sql
stable
parallel safe
as $$
  select current_setting('mdm.sweep', true) is not distinct from 'always';
$$;

comment on function mdm._is_sweep_forced() is 'Whether the caller wants a sweep whatever it costs. Private.';

-- A caller may take an empty claim as the end of its work, so it gets a sweep as long as that is cheap. One that passes
-- p_floor keeps polling.
create or replace function mdm._must_empty_claim_sweep(p_has_floor boolean)
returns boolean
language plpgsql
as $$
begin
  return mdm._is_sweep_due(interval '0')
    or mdm._is_sweep_forced()
    or not (p_has_floor or current_setting('mdm.sweep_is_slow', true) is not distinct from 'true');
end
$$;

comment on function mdm._must_empty_claim_sweep(boolean) is 'Whether a claim that has found no job sweeps. Private.';

create or replace function mdm._set_sweep_timer(p_until timestamptz, p_is_slow boolean)
returns void
language plpgsql
as $$
begin
  perform set_config('mdm.sweep_at', date_part('epoch', p_until)::text, false),
    set_config('mdm.sweep_is_slow', p_is_slow::text, false);
end
$$;

comment on function mdm._set_sweep_timer(timestamptz, boolean) is 'Sets when this session sweeps next. Private.';

-- Sweeps take a hundredth of a session's time, unless that leaves more than half a second between them. Then they take
-- up to a sixth. The pause after a slow sweep holds for all sessions, so that its cost does not grow with the fleet.
create or replace function mdm._pause_sweeps(p_duration interval, p_limits int, p_saw_all_tenants boolean)
returns void
language plpgsql
as $$
declare
  c_previous constant float8 := nullif(current_setting('mdm.sweep_seconds', true), '')::float8;
  -- This sweep may have waited for a migration's lock, so count it as at most twice as slow as the one before.
  c_seconds constant float8 := least(date_part('epoch', p_duration), greatest(2 * c_previous, 0.1));
  c_pause constant interval := make_interval(secs => greatest(least(100 * c_seconds, 0.5), 5 * c_seconds));
  c_until constant timestamptz := clock_timestamp() + least(c_pause, mdm._longest_sweep_pause());
  c_is_slow constant boolean := p_limits > 100 or c_seconds > 0.25;
begin
  perform set_config('mdm.sweep_seconds', c_seconds::text, false);
  perform mdm._set_sweep_timer(c_until, c_is_slow);
  if c_is_slow and p_saw_all_tenants then
    begin
      -- An update of one row would wait for another sweep's transaction.
      delete from mdm.aa_job_sweep d
      where d.paused_until = any (array(select s.paused_until from mdm.aa_job_sweep s for update skip locked));
      insert into mdm.aa_job_sweep (paused_until) values (c_until) on conflict do nothing;
    exception
      when others then
        perform mdm._record_housekeeping_error('sweep', sqlstate, sqlerrm);
    end;
  end if;
end
$$;

comment on function mdm._pause_sweeps(interval, int, boolean) is
  'Starts the pause after a sweep that took p_duration and visited p_limits lock keys and tenant limits. Private.';

-- Runners that heard the same notification poll in step, so after a shared pause only the session that locks its row
-- sweeps. A row that stays locked, by a claim in an open transaction, is ignored after c_patience.
create or replace function mdm._try_lock_sweep(p_sees_all_tenants boolean)
returns boolean
language plpgsql
as $$
declare
  c_patience constant interval := interval '2 seconds';
  v_now timestamptz := clock_timestamp();
  v_paused_until timestamptz;
begin
  select max(s.paused_until)
  into v_paused_until
  from mdm.aa_job_sweep s
  where s.paused_until between v_now - c_patience and v_now + mdm._longest_sweep_pause();
  if v_paused_until > v_now then
    perform mdm._set_sweep_timer(v_paused_until, p_is_slow => true);
    return false;
  elsif v_paused_until is null or not p_sees_all_tenants then
    return true;
  end if;
  perform from mdm.aa_job_sweep s where s.paused_until = v_paused_until for update skip locked;
  return found;
end
$$;

comment on function mdm._try_lock_sweep(boolean) is
  'Returns false during the shared pause after a slow sweep, and while another session does the next one. Private.';

-- The part of a sweep that writes. Only this needs a subtransaction, so a queue without parked jobs pays for none. It
-- lets a cancel or statement timeout through: once caught, that would no longer limit the caller's statement.
create or replace function mdm._wake_swept_jobs(
  p_worker_id text,
  p_kinds text[],
  p_tenant_ids uuid[],
  p_key_jobs bigint[],
  p_tenant_jobs bigint[])
returns int
language plpgsql
as $$
declare
  v_key_jobs bigint[] := p_key_jobs;
  v_tenant_jobs bigint[] := p_tenant_jobs;
  v_changes int;
begin
  v_changes := coalesce(cardinality(mdm._drop_holds(p_worker_id, '{}')), 0);
  if v_changes > 0 then
    select l.o_key_jobs, l.o_tenant_jobs into v_key_jobs, v_tenant_jobs from mdm._limits_to_check() l;
  end if;
  if v_key_jobs is not null then
    v_changes := v_changes + mdm._wake_keys(v_key_jobs, p_kinds, p_tenant_ids);
  end if;
  if v_tenant_jobs is not null then
    v_changes := v_changes + mdm._wake_tenants(v_tenant_jobs);
  end if;
  if v_changes > 0 then
    perform mdm._clear_housekeeping_error('sweep');
  end if;
  return v_changes;
exception
  when others then
    perform mdm._record_housekeeping_error('sweep', sqlstate, sqlerrm);
    return null;
end
$$;

comment on function mdm._wake_swept_jobs(text, text[], uuid[], bigint[], bigint[]) is
  'Drops holds, and wakes the jobs of the limits that _limits_to_check has found. Returns how many of both, or NULL '
  'after recording an error. Private.';

create or replace function mdm._sweep(p_worker_id text, p_kinds text[], p_tenant_ids uuid[])
returns int
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_retry_pause constant interval := interval '5 seconds';
  c_sees_all_tenants constant boolean := mdm.bound_tenants() is null;
  v_now timestamptz := clock_timestamp();
  v_may_sweep boolean;
  v_limits record;
  v_changes int := 0;
begin
  if not mdm._is_read_committed() then
    return 0;
  end if;
  v_may_sweep := mdm._try_lock_sweep(c_sees_all_tenants);
  if not (v_may_sweep or mdm._is_sweep_forced()) then
    return 0;
  end if;

  v_limits := mdm._limits_to_check();
  if v_limits.o_key_jobs is not null or v_limits.o_tenant_jobs is not null or exists (select from mdm.aa_job_hold) then
    v_changes := mdm._wake_swept_jobs(p_worker_id, p_kinds, p_tenant_ids, v_limits.o_key_jobs, v_limits.o_tenant_jobs);
  end if;
  if v_changes is null then
    perform mdm._set_sweep_timer(clock_timestamp() + c_retry_pause, p_is_slow => true);
    return 0;
  end if;

  perform mdm._pause_sweeps(clock_timestamp() - v_now, v_limits.o_visited, c_sees_all_tenants);
  return v_changes;
end
$$;

comment on function mdm._sweep(text, text[], uuid[]) is
  'Drops the holds of runners that are gone, and wakes the parked jobs that may run. Returns how many of both. '
  'The arguments are those of the calling claim. Private.';
