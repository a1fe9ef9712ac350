-- Tells a worker without a free slot which of its long jobs should give way, that is, return to the queue through
-- yield_job so that another job can run. A job should give way if its limits allow that (_giving_way.sql), and if the
-- worker's next claim would give the freed slot to a different job (_next_claim.sql). A busy worker makes no claim,
-- and there may be no other worker, so this function wakes and parks jobs as a claim does. It starts none.
create or replace function mdm.find_jobs_to_yield(
  p_job_ids bigint[],
  p_kinds text[],
  p_tenant_ids uuid[] default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_most_jobs constant int := 16;
  c_skip_ids constant bigint[] := nullif(current_setting('mdm.skip_trials', true), '')::bigint[];
  v_tenant_ids uuid[];
  v_jobs mdm.aa_job[];
  v_job mdm.aa_job;
  v_timed_kinds text[];
  v_next_ids bigint[];
  v_freed_ids bigint[];
  v_is_overtaken boolean;
  v_ids bigint[] := array[]::bigint[];
  v_tried_ids bigint[] := array[]::bigint[];
  v_skipped_ids bigint[] := array[]::bigint[];
begin
  perform mdm.require_isolation();
  v_tenant_ids := mdm.bound_tenants();
  if p_tenant_ids is not null or v_tenant_ids is not null then
    v_tenant_ids := mdm._served_tenants(p_tenant_ids, v_tenant_ids);
  end if;
  v_jobs := array(
    select j
    from mdm.aa_job j
    where j.id = any (p_job_ids)
      and (j.status = 'running') is true  -- IS TRUE keeps the planner to the primary key
    order by j.priority desc, j.claimed_at);
  if p_kinds is not null and cardinality(v_jobs) > 0 then
    -- 1. Wake the parked jobs that may run again, as steps 2 and 3 of claim_job do.
    if mdm._is_sweep_due(p_overdue_by => interval '0') then
      perform mdm._sweep((v_jobs[1]).claimed_by, p_kinds, p_tenant_ids, p_is_whole => false);
    end if;
    select array_agg(k.job_kind)
    into v_timed_kinds
    from mdm.aa_job_kind k
    where mdm._may_need_tokens(k)  -- the predicate of an index
      and (mdm._may_have_timers(k) and k.job_kind = any (p_kinds)) is true
      and not mdm._is_paused(k, clock_timestamp());
    if v_timed_kinds is not null then
      perform mdm._wake_by_timers(v_timed_kinds, v_tenant_ids);
    end if;

    -- 2. Find the jobs that only lack a worker.
    v_next_ids := mdm._try_claim(p_kinds, v_tenant_ids, (v_jobs[1]).priority, p_yielding => null);
  end if;

  -- 3. A job gives way to one of those, or to a job that only lacks its lock key or slot.
  foreach v_job in array v_jobs loop
    v_is_overtaken := p_kinds is null or mdm._would_be_overtaken(v_job, v_next_ids, p_kinds);
    continue when not v_is_overtaken and (v_job.limited_by is null
      or not mdm._would_be_overtaken(v_job, mdm._jobs_held_up_by(v_job, v_tenant_ids, p_only_ready => false), p_kinds));
    continue when not mdm._may_give_way(v_job);
    if not v_is_overtaken then
      if v_job.id = any (c_skip_ids) then
        v_skipped_ids := v_skipped_ids || v_job.id;
        continue;
      end if;
      v_freed_ids := array[]::bigint[];
      if mdm._would_be_overtaken(v_job, mdm._jobs_held_up_by(v_job, v_tenant_ids, p_only_ready => true), p_kinds) then
        v_freed_ids := mdm._try_claim(p_kinds, v_tenant_ids, v_job.priority, p_yielding => v_job);
      end if;
      continue when v_freed_ids is null;  -- the job is locked, so the next call has to try again
      v_tried_ids := v_tried_ids || v_job.id;
      v_is_overtaken := mdm._would_be_overtaken(v_job, v_freed_ids, p_kinds);
    end if;
    if v_is_overtaken then
      v_ids := v_ids || v_job.id;
      exit when cardinality(v_ids) = c_most_jobs;
    end if;
  end loop;
  return jsonb_build_object('job_ids', v_ids, 'tried_ids', v_tried_ids, 'skipped_ids', v_skipped_ids);
end
$$;

comment on function mdm.find_jobs_to_yield(bigint[], text[], uuid[]) is
  'Tells a worker without a free slot which of its long jobs should give way. Returns {"job_ids": [...]}: up to 16 of '
  'these running jobs, least urgent first, whose slot a claim with p_kinds and p_tenant_ids would give to another job '
  'after yield_job. Yield one of them, and ask again. With p_kinds NULL, it returns the jobs that may give way, even '
  'if no other job is waiting. It leaves out a job that has a rate of less than one job in ten seconds, and a job that '
  'another could overtake under a concurrency limit of one. Like a claim, it wakes and sets aside blocked jobs, '
  'cancels expired ones, and counts jobs with a lock key or limit only under READ COMMITTED. It takes no token or '
  'turn. If others wait only for the lock key or slot of a job, it may yield that job on trial and roll that back, '
  'which writes a few rows. The result lists such jobs as tried_ids. A worker that asks often should remember their '
  'answers for some seconds, and meanwhile pass them as an array in the setting mdm.skip_trials. Those that would '
  'have been tried again are then listed as skipped_ids, and not in job_ids.';
