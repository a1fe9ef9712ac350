-- The checks behind check_job_invariants, and the sample of the audit log that maintenance checks.

-- The rules about single rows, for jobs of a range of ids; NULL = no bound. Each row is reached by its key, so that a short range costs
-- as little in a large table as in a small one; the bounds are variables, since a COALESCE is no index condition under row-level security.
create or replace function mdm._row_violations(p_from bigint, p_to bigint)
returns table (name text, job_id bigint)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
declare
  v_from bigint := coalesce(p_from, -9223372036854775808);
  v_to bigint := coalesce(p_to, 9223372036854775807);
begin
  return query
    select unnest(array_remove(array[
      case when j.status = 'running' and (j.lease_no is null or j.claimed_by is null or j.claimed_at is null)
        then 'running_without_lease' end,
      case when j.status = 'pending' and (j.claimed_by is not null or j.claimed_at is not null or j.heartbeat_at is not null)
        then 'pending_but_claimed' end,
      case when (j.completed_at is not null) <> (j.status in ('done', 'dlq', 'failed'))
        then 'completed_at_wrong' end,
      -- a pending job has an attempt before it (S5.3)
      case when j.status = 'pending' and j.attempts >= j.max_attempts and j.recoveries = 0
        then 'pending_without_attempts_left' end,
      case when j.attempts > j.max_attempts and j.recoveries = 0
        then 'more_attempts_than_allowed' end,
      case when j.available_at = 'infinity' and j.status = 'pending' and (j.due_at is null or j.limited_by is null)
        then 'asleep_in_vain' end,
      -- the time of a closing job that sleeps
      case when j.status = 'pending' and j.available_at = mdm._callback_time()
          and not exists (select from mdm.aa_job_batch b where b.job_id = j.id)
        then 'closing_job_without_batch' end,
      case when k.job_kind is null
        then 'unregistered_kind' end], null)), j.id
    from mdm.aa_job j
    left join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.id between v_from and v_to
    union all
    -- whoever does not see all jobs cannot tell
    select 'step_without_job', s.job_id
    from (select o.job_id from mdm.aa_job_step o union all select b.job_id from mdm.aa_job_batch b) s
    where s.job_id between v_from and v_to
      and (select mdm.bound_tenants()) is null
      and not exists (select from mdm.aa_job j where j.id = s.job_id);
end
$$;

comment on function mdm._row_violations(bigint, bigint) is
  'Returns the per-row invariants that jobs in a range of ids violate. Private.';

-- The newest audit rows about the ends of jobs and the settings of kinds: those with ids from p_entry on, by their key. NULL = none: not
-- every platform's audit has such ids, and then nothing here is planned.
create or replace function mdm._audit_entries(p_entry bigint)
returns table (object_type text, object_id text, action mdm.audit_action, occurred_at timestamptz)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  if p_entry is not null then
    return query
      select a.object_type, a.object_id, a.action, a.occurred_at
      from mdm.aa_audit_log a
      where a.id >= p_entry
        and (a.object_type = 'job_kind' or (a.object_type = 'job' and a.action in ('job_done', 'job_dlq', 'job_stop')));
  end if;
end
$$;

comment on function mdm._audit_entries(bigint) is
  'Returns the audit rows about finished jobs and kind settings, starting at an id. Private.';

-- The rules about jobs and their audit rows (D15, S11), for jobs that ended after p_since (NULL = all, infinity = none) and audit rows
-- with ids from p_entry on (NULL = all). Ended jobs and audit rows are counted together: no join that could be planned for an empty table.
create or replace function mdm._audit_violations(p_since timestamptz, p_entry bigint)
returns table (name text, job_id bigint)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
declare
  v_since timestamptz := coalesce(p_since, timestamptz '-infinity');
begin
  if v_since = 'infinity' then
    return;
  end if;
  return query
    with entry as materialized (
      select a.object_type, a.object_id, a.action, a.occurred_at
      from mdm.aa_audit_log a
      where p_entry is null
        and (a.object_type = 'job_kind' or (a.object_type = 'job' and a.action in ('job_done', 'job_dlq', 'job_stop')))
      union all
      select e.object_type, e.object_id, e.action, e.occurred_at
      from mdm._audit_entries(p_entry) e),
    -- whether a job that was done before its kind's settings changed had to leave a row is not known any more; at the moment of the
    -- change it may have been ending
    changed as materialized (
      select c.object_id as job_kind, max(c.occurred_at) + interval '1 second' as at
      from entry c
      where c.object_type = 'job_kind'
      group by c.object_id)
    select case when t.entries = 0 then 'audit_row_missing' else 'done_twice' end, t.object_id::bigint
    from (
      select u.object_id, u.action, sum(u.jobs) as jobs, sum(u.entries) as entries, max(u.occurred_at) as occurred_at
      from (
        select d.id::text as object_id, d.action, 1 as jobs, 0 as entries, null::timestamptz as occurred_at
        from mdm.aa_job_kind k
        left join changed c on c.job_kind = k.job_kind
        -- offset 0: a probe for each kind, never one walk over the whole index
        cross join lateral (
          select j.id, 'job_done'::mdm.audit_action as action
          from mdm.aa_job j
          where j.status = 'done'
            and j.job_kind = k.job_kind
            and k.audit_level = 'full'
            and j.completed_at > greatest(v_since, c.at)
          union all
          select j.id, case j.status when 'dlq' then 'job_dlq' else 'job_stop' end::mdm.audit_action
          from mdm.aa_job j
          where j.status in ('dlq', 'failed')
            and j.job_kind = k.job_kind
            and j.completed_at > v_since
          offset 0) d
        union all
        select e.object_id, e.action, 0, 1, e.occurred_at
        from entry e
        where e.object_type = 'job') u
      group by u.object_id, u.action) t
    where (t.jobs = 1 and t.entries = 0)
      or (t.action = 'job_done' and t.entries > 1 and t.occurred_at > v_since);
end
$$;

comment on function mdm._audit_violations(timestamptz, bigint) is
  'Returns jobs finished after p_since that lack an audit row, or were audited as done twice. NULL means no bound. '
  'Private.';

-- What of the audit can be checked without reading much: its newest p_entries ids, and the jobs that ended after p_since or later, so that
-- the audit rows of all of them are among these, and each kind has at most its share of p_jobs done ones and dead ones. o_since is infinity
-- where there is nothing that can be checked: the platform's audit has no such ids, or is written to faster than that.
create or replace function mdm._audit_slice(p_since timestamptz, p_jobs int, p_entries int, out o_since timestamptz, out o_entry bigint)
returns record
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  -- the clock is read before the id is drawn, a batch may have waited for a lock in between
  c_statement constant interval := interval '5 seconds';
  c_batches constant int := 1000;
  v_share int := p_jobs / (select greatest(count(*), 1) from mdm.aa_job_kind k);
begin
  o_since := 'infinity';
  if not exists (
    select
    from pg_catalog.pg_index i
    join pg_catalog.pg_attribute a on a.attrelid = i.indrelid and a.attnum = i.indkey[0]
    where i.indrelid = 'mdm.aa_audit_log'::regclass
      and i.indisvalid
      and i.indpred is null
      and a.attname = 'id'
      and a.atttypid = 'bigint'::regtype)
  then
    return;
  end if;

  o_entry := coalesce((select max(a.id) from mdm.aa_audit_log a), 0) - p_entries + 1;
  o_since := greatest(
    p_since,
    (
      select max(e.completed_at)
      from mdm.aa_job_kind k
      cross join lateral (
        (select j.completed_at
        from mdm.aa_job j
        where j.status = 'done' and j.job_kind = k.job_kind and k.audit_level = 'full' and j.completed_at > p_since
        order by j.completed_at desc
        limit 1 offset v_share)
        union all
        (select j.completed_at
        from mdm.aa_job j
        where j.status in ('dlq', 'failed') and j.job_kind = k.job_kind and j.completed_at > p_since
        order by j.completed_at desc
        limit 1 offset v_share)) e));
  if exists (select from mdm.aa_audit_log a where a.id < o_entry order by a.id desc limit 1) then
    -- only ours are known to be stamped with the clock
    o_since := greatest(o_since, c_statement + coalesce((
      select max(e.occurred_at)
      from (
        select a.occurred_at
        from mdm.aa_audit_log a
        where a.id >= o_entry
          and a.object_type = 'job'
        order by a.id
        limit c_batches) e), 'infinity'));
  end if;
end
$$;

comment on function mdm._audit_slice(timestamptz, int, int) is
  'Chooses a range of finished jobs (after o_since) and audit rows (from o_entry) that is cheap to compare. Private.';
