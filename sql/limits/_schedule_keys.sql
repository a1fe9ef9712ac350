-- The lock key of a schedule without overlap. A workflow normally frees its lock key whenever it waits or continues.
-- But a run of such a schedule then "keeps" the key until it is done, dead or cancelled, even if its successor has
-- another key. Only the run's "family" may take a kept key: its own jobs and their descendants. If several runs keep
-- one key, all their families may, so that no run waits for another. _next_jobs_of_key applies this rule.
--
-- aa_job_schedule_run lists these runs, so that a claim need not search for them among thousands of replayed ones. A
-- row commits together with the wait or successor that frees the key, so a claim sees either the row or a running job.
-- A row counts only while its run is unfinished, so a new way to end a job needs no code here. When a successor without
-- the key ends, the sweep wakes the next run. Writes aa_job_schedule_run.

-- Returns the unfinished job of each run that keeps this lock key, or NULL if there is none.
-- The schedule's last_job_id and replayed_job_id add the runs that have no row in aa_job_schedule_run: a run that began
-- while overlap was allowed, and a run whose wait was in flight during an upgrade.
create or replace function mdm._runs_keeping_key(p_tenant_id uuid, p_lock_key text)
returns bigint[]
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_schedule constant mdm.aa_job_schedule :=
    mdm._schedule_without_overlap(p_tenant_id, mdm._schedule_in_key(p_lock_key));
begin
  if c_schedule.id is null then
    return null;
  end if;
  return (
    select array_agg(u.id)
    from (
      select r.first_id
      from mdm.aa_job_schedule_run r
      where r.lock_key = p_lock_key and r.tenant = mdm._tenant_or_nil(p_tenant_id)
      union
      select unnest(array_remove(array[c_schedule.last_job_id, c_schedule.replayed_job_id], null))) f (id)
    cross join lateral mdm._unfinished_job_of(f.id) u (id)
    where u.id is not null and mdm._has_waited_or_continued(u.id));
end
$$;

-- Returns whether a job belongs to one of these runs, or descends from one. p_run_ids comes from _runs_keeping_key.
-- Closed waits count too, because a child goes on after its parent's timeout. UNION ends a cycle.
create or replace function mdm._is_in_family(p_job_id bigint, p_run_ids bigint[])
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    with recursive ancestor (id) as (
      values (p_job_id)
      union
      select p.job_id
      from ancestor a
      cross join lateral (select i.job_id from mdm.aa_job_wait_item i where i.child_id = a.id offset 0) p)
    select from ancestor a where mdm._latest_job(a.id) = any (p_run_ids));
end
$$;

-- Returns the family of these runs: their own jobs and all descendants, for which _is_in_family is true.
create or replace function mdm._family_of(p_run_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
declare
  c_first_ids constant bigint[] := array(select mdm._first_job(unnest(p_run_ids)));
begin
  return array(
    with recursive relative (id) as (
      select unnest(c_first_ids || array(
        select c.job_id from mdm.aa_job_continuation c where c.first_id = any (c_first_ids)))
      union
      select c.child_id
      from relative r
      cross join lateral (select i.child_id from mdm.aa_job_wait_item i where i.job_id = r.id offset 0) c
      where c.child_id is not null)
    select r.id from relative r);
end
$$;

-- Returns each kind's first due jobs that may take a kept lock key, and their blocker under strict_order.
-- The function repeats step 2 of _next_jobs_of_key as if the key had only the jobs of the family. That goes for
-- strict_order too: an older run that is held back must not block the run that it waits for.
--
-- A run can have thousands of children, and a key thousands of replayed runs. So the function searches the key's jobs
-- if they are few, and otherwise the family. A key with floors has many dead index entries, and is not searched.
create or replace function mdm._candidates_in_family(
  p_tenant_id uuid,
  p_lock_key text,
  p_run_ids bigint[],
  p_rules mdm._key_rules,
  p_floors mdm._floor[],
  out o_ids bigint[],
  out o_blocker_id bigint)
returns record
language plpgsql
stable
parallel safe
set enable_seqscan = off
-- In a custom plan, an empty array would satisfy the predicate of any partial index, and one of them would be scanned.
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_few constant int := 32;
  v_ids bigint[];
begin
  if p_floors is null then
    v_ids := array(
      select k.id
      from mdm._key_jobs_by_id(p_tenant_id, p_lock_key) k
      order by k.tenant, k.job_kind, k.id
      limit c_few + 1);
  end if;
  if cardinality(v_ids) <= c_few then
    v_ids := array(select k.id from unnest(v_ids) k (id) where mdm._is_in_family(k.id, p_run_ids));
  else
    v_ids := mdm._family_of(p_run_ids);
  end if;

  select array_agg(j.id), min(j.id) filter (where j.job_kind = any (p_rules.strict_kinds) and mdm._may_block(j))
  into v_ids, o_blocker_id
  from mdm.aa_job j
  where j.id = any (v_ids)
    -- IS TRUE makes the planner use the primary key, here and below.
    and (j.lock_key = p_lock_key and j.tenant_id is not distinct from p_tenant_id
      and j.status in ('pending', 'running', 'dlq')) is true;
  o_ids := array(
    select d.id
    from (
      select j.id, j.job_kind, row_number() over (
        partition by j.job_kind
        order by case when o_blocker_id is not null then j.id end, j.priority, coalesce(j.due_at, j.available_at), j.id)
      from mdm.aa_job j
      where j.id = any (v_ids)
        and (j.status = 'pending' and coalesce(j.due_at, j.available_at) <= clock_timestamp()
          and j.id <= coalesce(o_blocker_id, j.id)) is true) d (id, job_kind, place)
    where d.place <= mdm._max_running_on_key(p_rules, d.job_kind));
end
$$;

-- Returns whether a job with the lock key of a schedule descends from a run that keeps that key.
-- The search starts at the latest job of the job's workflow, because a parent's wait item names that job as its child.
create or replace function mdm._descends_from_run(p_job mdm.aa_job)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_latest_id constant bigint := mdm._latest_job(p_job.id);
  c_run_ids constant bigint[] :=
    mdm._runs_keeping_key(p_job.tenant_id, mdm._schedule_lock_key(mdm._schedule_name_of(p_job)));
begin
  return c_run_ids is not null and mdm._is_in_family(c_latest_id, array_remove(c_run_ids, c_latest_id));
end
$$;

-- Returns whether a job has the lock key of a schedule without being one of its runs, because the job's workflow began
-- in another kind than the schedule's.
-- An application may give the key to other work, which must not stop the schedule for as long as that work waits. A run
-- from before the schedule's kind was changed still counts as a run, and is recognized by its idempotency key.
create or replace function mdm._only_shares_schedule_key(p_job mdm.aa_job)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_schedule constant mdm.aa_job_schedule :=
    mdm._schedule_without_overlap(p_job.tenant_id, mdm._schedule_name_of(p_job));
  c_first constant mdm.aa_job := (select j from mdm.aa_job j where j.id = (select mdm._first_job(p_job.id)));
begin
  return (coalesce(c_first.job_kind, p_job.job_kind) <> c_schedule.job_kind) is true
    and starts_with(coalesce(c_first.idempotency_key, p_job.idempotency_key), c_schedule.name || '@') is not true;
end
$$;

-- Records in aa_job_schedule_run that the run of a locked job keeps the lock key of its schedule. The job has waited or
-- continued.
-- Whenever the function inserts a row, it also deletes a few rows of runs that have ended.
create or replace function mdm._keep_schedule_key(p_job mdm.aa_job)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_rows_to_check constant int := 8;
  c_lock_key constant text := mdm._schedule_lock_key(mdm._schedule_name_of(p_job));
  c_tenant constant uuid := mdm._tenant_or_nil(p_job.tenant_id);
begin
  if c_lock_key is null or mdm._only_shares_schedule_key(p_job) or mdm._descends_from_run(p_job) then
    return;
  end if;
  insert into mdm.aa_job_schedule_run (lock_key, tenant, first_id)
  values (c_lock_key, c_tenant, mdm._first_job(p_job.id))
  on conflict do nothing;
  if found and mdm._is_read_committed() then
    delete from mdm.aa_job_schedule_run d
    where d.ctid = any (array(
        select r.ctid
        from mdm.aa_job_schedule_run r
        where r.lock_key = c_lock_key and r.tenant = c_tenant
        limit c_rows_to_check
        for update skip locked))
      and mdm._unfinished_job_of(d.first_id) is null;
  end if;
end
$$;
