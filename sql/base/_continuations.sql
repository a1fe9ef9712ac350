-- A workflow that continues in new jobs keeps the ID of its first job as its address. These functions only read.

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

comment on function mdm._first_job(bigint) is
  'Returns the job that began the workflow which a job continues, or else that job. Private.';

-- The planner settings are pinned as in _newest_of_key.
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

comment on function mdm._latest_job(bigint) is
  'Returns the latest job in which the workflow of a job has continued, or else that job. It may have been deleted. '
  'Private.';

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

comment on function mdm._dropped_key(bigint) is
  'Returns the idempotency key that a successor could not inherit because another workflow held it, or NULL. Private.';

create or replace function mdm._schedule_lock_key(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select 'schedule:' || p_name;
$$;

comment on function mdm._schedule_lock_key(text) is
  'Returns the lock key that a schedule without overlap gives to its jobs. Private.';

-- The lock key names the schedule. continue_job saves the name in a step for a successor that has another lock key.
create or replace function mdm._schedule_name_of(p_job mdm.aa_job)
returns text
language plpgsql
stable
parallel safe
as $$
declare
  c_prefix constant text := mdm._schedule_lock_key('');
begin
  if starts_with(p_job.lock_key, c_prefix) then
    return substr(p_job.lock_key, length(c_prefix) + 1);
  end if;
  return (
    select s.value #>> '{}' from mdm.aa_job_step s where s.job_id = p_job.id and s.name = 'jobrunner.schedule');
end
$$;

comment on function mdm._schedule_name_of(mdm.aa_job) is
  'Returns the name of the schedule without overlap whose run this job is or continues, or NULL. Private.';

create or replace function mdm._own_signal_key(p_job_id bigint, p_name text)
returns text
language plpgsql
as $$
begin
  if coalesce(octet_length(p_name), 0) not between 1 and 200 then
    perform mdm._raise('MJ005', format('the name of a job''s signal has %s bytes', coalesce(octet_length(p_name), 0)),
      null, 'Use a name of 1 to 200 bytes.');
  end if;
  return format('job/%s/%s', mdm._first_job(p_job_id), p_name);
end
$$;

comment on function mdm._own_signal_key(bigint, text) is
  'Returns the key of a signal that is addressed to a job. Raises MJ005 for an invalid name. Private.';
