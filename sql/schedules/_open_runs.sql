-- Keeping the runs of a schedule without overlap apart. A run is "open" while its job, or the latest successor of that
-- job, is unfinished. The schedule enqueues nothing while any run is open, so only a replay can open a second one.
--
-- The runs share a lock key, which is enough for plain jobs: replayed together, they still run one after the other. But
-- a workflow frees its lock key whenever it waits or continues, so a replay is refused if a workflow could overlap
-- another run. Firing and replaying both lock the schedule first, so each sees the other's run.

-- A schedule that has had no replay since its latest job reads only that job, however long its history is.
create or replace function mdm._open_run(p_schedule mdm.aa_job_schedule)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  v_job_id bigint := mdm._unfinished_job_of(p_schedule.last_job_id);
begin
  if v_job_id is not null or p_schedule.replayed_job_id is null then
    return v_job_id;
  end if;
  -- The schedule remembers one replayed run. The plain jobs that were replayed beside it have its lock key.
  return coalesce(mdm._unfinished_job_of(p_schedule.replayed_job_id), (
    select j.id
    from mdm._key_jobs_by_time(p_schedule.tenant_id, mdm._schedule_lock_key(p_schedule.name)) j
    order by j.tenant, j.claimed_at, j.job_kind, j.priority, j.due_at, j.id
    limit 1));
end
$$;

comment on function mdm._open_run(mdm.aa_job_schedule) is
  'Returns the unfinished job of an open run of a schedule without overlap, or NULL if no run is open. Private.';

create or replace function mdm._unfinished_job_of(p_first_id bigint)
returns bigint
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select j.id
    from mdm.aa_job j
    where j.id = (select mdm._latest_job(p_first_id))
      and (j.completed_at = j.completed_at) is not true);  -- unfinished; this form keeps the planner to the primary key
end
$$;

comment on function mdm._unfinished_job_of(bigint) is
  'Returns the latest job of a workflow if that is pending or running, and otherwise NULL. Private.';

-- Two queries, because no index serves IS NOT DISTINCT FROM.
create or replace function mdm._schedule_of_run(p_job mdm.aa_job)
returns mdm.aa_job_schedule
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_name constant text := mdm._schedule_name_of(p_job);
begin
  if c_name is null then
    return null;
  elsif p_job.tenant_id is null then
    return (select s from mdm.aa_job_schedule s where s.tenant_id is null and s.name = c_name and not s.overlap);
  end if;
  return (
    select s from mdm.aa_job_schedule s where s.tenant_id = p_job.tenant_id and s.name = c_name and not s.overlap);
end
$$;

comment on function mdm._schedule_of_run(mdm.aa_job) is
  'Returns the schedule without overlap whose run this job is or continues, or NULL. Private.';

-- Call it before locking the job, because purge_tenant locks in that order.
create or replace function mdm._lock_schedule_of_run(p_job_id bigint)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_schedule_id constant bigint := (select (mdm._schedule_of_run(j)).id from mdm.aa_job j where j.id = p_job_id);
begin
  if c_schedule_id is not null then
    perform from mdm.aa_job_schedule s where s.id = c_schedule_id for no key update;
  end if;
end
$$;

comment on function mdm._lock_schedule_of_run(bigint) is
  'Waits for the lock on the schedule without overlap that a job belongs to, if there is one. Private.';

-- A run that has died before its first wait, or has not started yet, looks like a plain job. So the latest done jobs of
-- its kind are asked too.
create or replace function mdm._may_be_workflow(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set jit = off
as $$
declare
  c_sample constant int := 10;
  c_job_kind constant text := (select j.job_kind from mdm.aa_job j where j.id = p_job_id);
  c_job_ids constant bigint[] := p_job_id || array(
    select d.id
    from mdm._all_jobs d
    where d.status = 'done' and d.job_kind = c_job_kind
    order by d.completed_at desc
    limit c_sample);
begin
  return mdm._first_job(p_job_id) <> p_job_id
    or exists (select from unnest(c_job_ids) g (id) where mdm._is_workflow(g.id) or mdm._latest_job(g.id) <> g.id);
end
$$;

comment on function mdm._may_be_workflow(bigint) is
  'Returns whether a job is a successor, or it or one of the latest done jobs of its kind has waited or continued. '
  'Private.';

-- p_chosen_id is a run of the same schedule that the caller is about to replay, or NULL.
create or replace function mdm._overlapping_run(p_job mdm.aa_job, p_chosen_id bigint)
returns bigint
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_schedule constant mdm.aa_job_schedule := mdm._schedule_of_run(p_job);
  v_open_id bigint;
begin
  if c_schedule.id is null then
    return null;
  end if;
  v_open_id := coalesce(mdm._open_run(c_schedule), p_chosen_id);
  if v_open_id is not null and (mdm._may_be_workflow(p_job.id) or mdm._may_be_workflow(v_open_id)) then
    return v_open_id;
  end if;
  return null;
end
$$;

comment on function mdm._overlapping_run(mdm.aa_job, bigint) is
  'Returns the open run that forbids replaying this dead or cancelled job, or NULL. Private.';

-- Of plain jobs that are replayed together, only the first is noted.
create or replace function mdm._note_replayed_run(p_job mdm.aa_job)
returns void
language plpgsql
as $$
declare
  c_schedule constant mdm.aa_job_schedule := mdm._schedule_of_run(p_job);
begin
  if c_schedule.id is not null and mdm._unfinished_job_of(c_schedule.replayed_job_id) is null then
    update mdm.aa_job_schedule s set replayed_job_id = mdm._first_job(p_job.id) where s.id = c_schedule.id;
  end if;
end
$$;

comment on function mdm._note_replayed_run(mdm.aa_job) is
  'Tells the schedule of a job that has just been replayed that this run is open again. Private.';
