-- Keeping the runs of a schedule without overlap apart. A run is "open" while its job, or the latest successor of that
-- job, is unfinished. The schedule enqueues nothing while any run is open, so only a replay can open a second one.
--
-- The runs share a lock key, so replayed runs start one after the other, and a run that waits or continues keeps the
-- key (limits/_schedule_keys.sql). But a run that has already waited or continued is never held back, so a replay is
-- refused if the replayed or the open run has. Firing and replaying both lock the schedule first, so each sees the
-- other's run.

-- Returns the unfinished job of an open run of a schedule without overlap, or NULL if no run is open.
-- A run that keeps the lock key comes first, because the others wait for it. The jobs of the key are searched only
-- after a replay, so a schedule's cost does not grow with its history.
create or replace function mdm._open_run(p_schedule mdm.aa_job_schedule)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  c_lock_key constant text := mdm._schedule_lock_key(p_schedule.name);
  v_job_id bigint := coalesce(
    (select min(r.id) from unnest(mdm._runs_keeping_key(p_schedule.tenant_id, c_lock_key)) r (id)),
    mdm._unfinished_job_of(p_schedule.last_job_id));
begin
  if v_job_id is not null or p_schedule.replayed_job_id is null then
    return v_job_id;
  end if;
  -- The schedule remembers one replayed run. The plain jobs that were replayed beside it have its lock key.
  return coalesce(mdm._unfinished_job_of(p_schedule.replayed_job_id), (
    select j.id
    from mdm._key_jobs_by_time(p_schedule.tenant_id, c_lock_key) j
    order by j.tenant, j.claimed_at, j.job_kind, j.priority, j.due_at, j.id
    limit 1));
end
$$;

-- Returns the schedule without overlap whose run this job is or continues, or NULL.
create or replace function mdm._schedule_of_run(p_job mdm.aa_job)
returns mdm.aa_job_schedule
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return mdm._schedule_without_overlap(p_job.tenant_id, mdm._schedule_name_of(p_job));
end
$$;

-- Locks the schedule without overlap that a job belongs to, if there is one. Waits if the schedule is locked.
-- Call this function before locking the job, because purge_tenant locks in that order.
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

-- Returns the open run that forbids replaying this dead or cancelled job, or NULL.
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
  if v_open_id is not null and (mdm._has_waited_or_continued(p_job.id) or mdm._has_waited_or_continued(v_open_id)) then
    -- A descendant is no run, and its run may be waiting for this replay.
    return case when not mdm._descends_from_run(p_job) then v_open_id end;
  end if;
  return null;
end
$$;

-- Records in the schedule of a job that has just been replayed that the job's run is open again.
-- If several plain jobs (which have neither waited nor continued) are replayed together, only the first is recorded.
-- _open_run finds the others by their lock key.
create or replace function mdm._note_replayed_run(p_job mdm.aa_job)
returns void
language plpgsql
as $$
declare
  c_schedule constant mdm.aa_job_schedule := mdm._schedule_of_run(p_job);
begin
  if c_schedule.id is not null
    and mdm._unfinished_job_of(c_schedule.replayed_job_id) is null
    and not mdm._descends_from_run(p_job)
  then
    update mdm.aa_job_schedule s set replayed_job_id = mdm._first_job(p_job.id) where s.id = c_schedule.id;
  end if;
  if mdm._schedule_name_of(p_job) is not null and mdm._has_waited_or_continued(p_job.id) then
    -- The row is replaced, because a transaction that still sees the run as ended may clear the old one away.
    delete from mdm.aa_job_schedule_run r where r.first_id = (select mdm._first_job(p_job.id));
    perform mdm._keep_schedule_key(p_job);
  end if;
end
$$;
