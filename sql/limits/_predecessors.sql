-- Parks and wakes the jobs that wait for their "predecessor": the previous job with their idempotency key. If both ran
-- at once, the older job could finish last, and overwrite the newer one's work. claim/keys/_generations.sql decides
-- which jobs have to wait.
--
-- Such a job is parked like one that waits for a lock key (_parking.sql), and limited_by names its predecessor. Only
-- the sweep (_sweep.sql) wakes it, so that the end of an attempt never has to look for a successor. Writes aa_job.

-- Returns the limited_by of a job that waits for this predecessor.
-- Inlined.
create or replace function mdm._predecessor_queue(p_job_id bigint)
returns text
language sql
immutable
parallel safe
as $$
  select 'job ' || p_job_id::text;
$$;

-- Locks those of these predecessors that are pending, and returns the "busy" ones, which are running or locked.
-- A claim that has locked a pending predecessor may be about to start it, if that claim began before the successor was
-- committed. Any claim that locks it after this call sees the successor.
create or replace function mdm._lock_predecessors(p_job_ids bigint[], out o_busy_ids bigint[])
returns bigint[]
language plpgsql
as $$
begin
  -- IS TRUE makes the planner use the primary key.
  select mdm._array_except(
    array(select j.id from mdm.aa_job j where j.id = any (p_job_ids) and (j.status in ('pending', 'running')) is true),
    array(
      select j.id
      from mdm.aa_job j
      where j.id = any (p_job_ids)
        and (j.status = 'pending') is true
      for no key update skip locked))
  into o_busy_ids;
end
$$;

-- Parks those of these locked jobs whose predecessor is busy, and returns their IDs. The arrays have the same order.
create or replace function mdm._park_successors(p_job_ids bigint[], p_predecessor_ids bigint[])
returns bigint[]
language plpgsql
as $$
declare
  c_busy_ids constant bigint[] := mdm._lock_predecessors(p_predecessor_ids);
  c_ids constant bigint[] := array(
    select s.id from unnest(p_job_ids, p_predecessor_ids) s (id, behind) where s.behind = any (c_busy_ids));
begin
  if c_ids <> '{}' then
    -- A job that was woken for its tenant's free slot leaves that slot to the next job.
    perform mdm._request_wake_ups(c_ids);
    update mdm.aa_job j
    set available_at = mdm._parked(),
      due_at = coalesce(j.due_at, j.available_at),
      limited_by = mdm._predecessor_queue(p_predecessor_ids[array_position(p_job_ids, j.id)])
    where j.id = any (c_ids);
    -- The predecessor's end sends no notification, so ask the worker to keep claiming.
    perform set_config('mdm.claim_again', 'park', true);
  end if;
  return c_ids;
end
$$;

-- Wakes those of these parked jobs whose predecessor is no longer busy, and returns how many.
create or replace function mdm._wake_successors(p_job_ids bigint[])
returns int
language plpgsql
as $$
declare
  v_ids bigint[];
  v_predecessor_ids bigint[];
  v_busy_ids bigint[];
begin
  select array_agg(j.id), array_agg(split_part(j.limited_by, ' ', 2)::bigint)
  into v_ids, v_predecessor_ids
  from mdm.aa_job j
  where j.id = any (p_job_ids)
    and (j.available_at = mdm._parked()) is true  -- IS TRUE makes the planner use the primary key
    and mdm._limit_scope(j.limited_by) = 'job';
  v_busy_ids := mdm._lock_predecessors(v_predecessor_ids);
  return mdm._unpark_jobs(
    (select array_agg(s.id) from unnest(v_ids, v_predecessor_ids) s (id, behind) where s.behind <> all (v_busy_ids)),
    'job');
end
$$;
