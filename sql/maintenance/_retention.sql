-- Retention of jobs: which must stay, and the purge.

-- Returns whether p_key_no is the newest generation of an idempotency key, and an older job with that key may still
-- run, because the job or its workflow is unfinished or could be replayed.
-- The generations in between are not needed, and one dead job must not keep them all.
create or replace function mdm._supersedes_open_job(
  p_tenant_id uuid,
  p_job_kind text,
  p_idempotency_key text,
  p_key_no int)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  if (mdm._newest_of_key(p_tenant_id, p_job_kind, p_idempotency_key)).o_key_no > p_key_no then
    return false;
  end if;
  -- Two queries, because IS NOT DISTINCT FROM cannot use the index.
  if p_tenant_id is null then
    return exists (
      select
      from mdm.aa_job j
      where j.tenant_id is null
        and j.job_kind = p_job_kind
        and j.idempotency_key = p_idempotency_key
        and j.key_no < p_key_no
        and (j.status <> 'done' or mdm._keeps_workflow_key(j)));
  end if;
  return exists (
    select
    from mdm.aa_job j
    where j.tenant_id = p_tenant_id
      and j.job_kind = p_job_kind
      and j.idempotency_key = p_idempotency_key
      and j.key_no < p_key_no
      and (j.status <> 'done' or mdm._keeps_workflow_key(j)));
end
$$;

-- Returns whether a done job is all that links its idempotency key with a workflow that is not done, because the
-- workflow has continued under another kind or key.
-- Once a newer job has taken the key, that link keeps the workflow from being replayed.
create or replace function mdm._keeps_workflow_key(p_job mdm.aa_job)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_latest_id constant bigint := mdm._latest_job(p_job.id);
  v_newest_id bigint;
begin
  if c_latest_id = p_job.id or (
    select j.status <> 'done'
      and (j.job_kind, j.idempotency_key) is distinct from (p_job.job_kind, p_job.idempotency_key)
    from mdm.aa_job j
    where j.id = c_latest_id) is not true
  then
    return false;
  end if;
  v_newest_id := (mdm._newest_of_key(p_job.tenant_id, p_job.job_kind, p_job.idempotency_key)).o_id;
  return v_newest_id = p_job.id or mdm._first_job(v_newest_id) <> mdm._first_job(p_job.id);
end
$$;

-- Deletes locked jobs whose retention has ended, and returns the count. If that fails, the jobs of the kinds that fail
-- stay, with a warning. They use up the next purge's limit again, so other kinds' jobs may have to wait too.
create or replace function mdm._purge_locked(p_job_ids bigint[])
returns int
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
-- An open transaction may have discarded a job that waits for one of these, and so locked its items. The rest of
-- maintenance must not wait for that transaction.
set lock_timeout = '500ms'
set jit = off
as $$
declare
  v_kind record;
  v_count int := cardinality(p_job_ids);
begin
  begin
    perform mdm._delete_jobs(p_job_ids, 'retention', null);
  exception
    when others then
      -- Done jobs form their own groups, because a cleanup function can fail only for the others.
      for v_kind in
        select j.job_kind, array_agg(j.id order by j.id) as ids
        from mdm.aa_job j
        where j.id = any (p_job_ids)
        group by j.job_kind, j.status = 'done'
      loop
        begin
          perform mdm._delete_jobs(v_kind.ids, 'retention', null);
        exception
          when others then
            raise warning 'jobs of kind % cannot be purged: %', v_kind.job_kind, sqlerrm using errcode = sqlstate;
            v_count := v_count - cardinality(v_kind.ids);
            perform mdm._forget_scan('retention');  -- or cleanup_step would go on behind these jobs
        end;
      end loop;
  end;
  if v_count = cardinality(p_job_ids) then
    perform mdm.note_upkeep('purge', v_count);
  end if;
  return v_count;
end
$$;

-- Deletes up to p_limit jobs that ended before p_ended_before, and whose kind's retention has ended since p_since.
-- Returns the count.
-- Within each kind and status, the oldest jobs go first. A NULL or negative retention keeps them forever. A dead or
-- stopped job leaves a snapshot in the audit log, as when it is discarded.
--
-- The newest job of an idempotency key stays as long as an older one could still run, since it is the only evidence
-- that the older one is superseded. A dead job that blocks its lock key stays, or the key would go on without anybody's
-- decision. So does one that needs a repair, whose work is neither finished nor undone.
create or replace function mdm._purge_jobs(p_limit int, p_since timestamptz, p_ended_before timestamptz)
returns int
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_kind record;
  v_ids bigint[] := array[]::bigint[];
begin
  for v_kind in
    select k.job_kind, k.strict_order, s.status, t.completed_since, t.completed_before
    from mdm.aa_job_kind k
    cross join lateral (values
      ('done'::mdm.job_status, k.retention_done),
      ('dlq', k.retention_dlq),
      ('failed', k.retention_failed)) s (status, retention)
    cross join lateral (
      select p_since - s.retention, least(c_now - s.retention, p_ended_before) offset 0)
      t (completed_since, completed_before)
    where s.retention >= '0'
      -- One probe spares the loop a statement for each kind that has nothing to delete.
      and case s.status
        when 'done' then (
          select true
          from mdm.aa_job j
          where j.status = 'done'
            and j.job_kind = k.job_kind
            and j.completed_at >= t.completed_since
            and j.completed_at < t.completed_before
          order by j.completed_at
          limit 1)
        else (
          select true
          from mdm.aa_job j
          where j.status in ('dlq', 'failed')
            and j.status = s.status
            and j.job_kind = k.job_kind
            and j.completed_at >= t.completed_since
            and j.completed_at < t.completed_before
          order by j.completed_at
          limit 1)
      end
    -- Done jobs first: dead ones may be held up by their kind's cleanup function, and must not use up the limit.
    order by s.status
  loop
    v_ids := v_ids || case v_kind.status
      when 'done' then array(
        select j.id
        from mdm.aa_job j
        where j.status = 'done'
          and (j.idempotency_key is null or not mdm._keeps_workflow_key(j))
          and j.job_kind = v_kind.job_kind
          and j.completed_at >= v_kind.completed_since
          and j.completed_at < v_kind.completed_before
          and (j.key_no = 0 or not mdm._supersedes_open_job(j.tenant_id, j.job_kind, j.idempotency_key, j.key_no))
        order by j.completed_at
        limit p_limit - cardinality(v_ids)
        for update skip locked)
      else array(
        select j.id
        from mdm.aa_job j
        where j.status in ('dlq', 'failed')
          and j.status = v_kind.status
          and not (v_kind.strict_order and mdm._is_dead_blocker(j))
          and not mdm._needs_repair(j.id)
          and j.job_kind = v_kind.job_kind
          and j.completed_at >= v_kind.completed_since
          and j.completed_at < v_kind.completed_before
          and (j.key_no = 0 or not mdm._supersedes_open_job(j.tenant_id, j.job_kind, j.idempotency_key, j.key_no))
        order by j.completed_at
        limit p_limit - cardinality(v_ids)
        for update skip locked)
      end;
    exit when cardinality(v_ids) >= p_limit;
  end loop;
  return mdm._purge_locked(v_ids);
end
$$;
