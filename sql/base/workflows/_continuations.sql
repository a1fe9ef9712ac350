-- A workflow that continues in new jobs keeps the ID of its first job as its address. These functions only read.

-- Returns the first job of the workflow that a job continues, or the job itself if it continues none.
create or replace function mdm._first_job(p_job_id bigint)
returns bigint
language plpgsql
stable
parallel safe
as $$
begin
  return coalesce((select c.first_id from mdm.aa_job_continuation c where c.job_id = p_job_id), p_job_id);
end
$$;

-- Returns the latest job in which a job's workflow has continued, or the job itself if the workflow has not continued.
-- The returned job may have been deleted. The planner settings are pinned as in _newest_of_key.
create or replace function mdm._latest_job(p_job_id bigint)
returns bigint
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_first_id constant bigint := mdm._first_job(p_job_id);
begin
  return coalesce(
    (select c.job_id
    from mdm.aa_job_continuation c
    where c.first_id between c_first_id and c_first_id  -- with =, the planner could scan the primary key backwards
    order by c.first_id desc, c.job_id desc
    limit 1), p_job_id);
end
$$;

-- Returns the latest job of a workflow if that is pending or running, and otherwise NULL.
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

-- Returns the idempotency key that a successor could not inherit because another workflow held it, or NULL.
-- A successor that has dropped its key still belongs to a workflow with a key. So it may have several parents, and it
-- passes the key on.
create or replace function mdm._dropped_key(p_job_id bigint)
returns text
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select s.value #>> '{}' from mdm.aa_job_step s where s.job_id = p_job_id and s.name = 'jobrunner.dropped_key');
end
$$;

-- Returns the lock key that a schedule without overlap gives to its jobs.
create or replace function mdm._schedule_lock_key(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select 'schedule:' || p_name;
$$;

-- Returns the schedule's name in a lock key from _schedule_lock_key, or NULL for any other key.
-- Inlined.
create or replace function mdm._schedule_in_key(p_lock_key text)
returns text
language sql
immutable
parallel safe
as $$
  select case
    when starts_with(p_lock_key, mdm._schedule_lock_key(''))
      then substr(p_lock_key, length(mdm._schedule_lock_key('')) + 1)
  end;
$$;

-- Returns the schedule with this tenant and name if it forbids overlap, and otherwise NULL.
-- There are two queries, because no index serves IS NOT DISTINCT FROM.
create or replace function mdm._schedule_without_overlap(p_tenant_id uuid, p_name text)
returns mdm.aa_job_schedule
language plpgsql
stable
parallel safe
as $$
begin
  if p_name is null then
    return null;
  elsif p_tenant_id is null then
    return (select s from mdm.aa_job_schedule s where s.tenant_id is null and s.name = p_name and not s.overlap);
  end if;
  return (select s from mdm.aa_job_schedule s where s.tenant_id = p_tenant_id and s.name = p_name and not s.overlap);
end
$$;

-- Returns the name of the schedule without overlap whose run this job is or continues, or NULL.
-- The lock key names the schedule. continue_job saves the name in a step for a successor that has another lock key.
create or replace function mdm._schedule_name_of(p_job mdm.aa_job)
returns text
language plpgsql
stable
parallel safe
as $$
begin
  return coalesce(mdm._schedule_in_key(p_job.lock_key), (
    select s.value #>> '{}' from mdm.aa_job_step s where s.job_id = p_job.id and s.name = 'jobrunner.schedule'));
end
$$;

-- Returns the key of a signal that is addressed to a job. Raises MJ005 for an invalid name.
create or replace function mdm._own_signal_key(p_job_id bigint, p_name text)
returns text
language plpgsql
as $$
begin
  if coalesce(octet_length(p_name), 0) not between 1 and 200 then
    raise exception using errcode = 'MJ005',
      message = format('the name of a job''s signal has %s bytes', coalesce(octet_length(p_name), 0)),
      hint = 'Use a name of 1 to 200 bytes.';
  end if;
  return format('job/%s/%s', mdm._first_job(p_job_id), p_name);
end
$$;
