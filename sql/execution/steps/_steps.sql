-- Steps are the named values that a job saves in aa_job_step, and that outlast its attempts. The errors of failed
-- attempts are stored as steps too.

-- Validates a step that a handler wants to save, and returns p_value. Raises MJ005 if the step cannot be stored.
create or replace function mdm._checked_step(p_name text, p_value jsonb)
returns jsonb
language plpgsql
as $$
declare
  c_name_bytes constant int := 200;
  c_value_bytes constant int := 4194304;
begin
  if p_name in ('jobrunner.sender', 'jobrunner.late_error') then
    raise exception using errcode = 'MJ005', message = format('the step %s is reserved', p_name),
      hint = 'Use another name.';
  end if;
  if coalesce(octet_length(p_name), 0) not between 1 and c_name_bytes
    or mdm._is_attempt_step(p_name)
    or octet_length(p_value::text) > c_value_bytes
  then
    raise exception using errcode = 'MJ005',
      message = format('step %L cannot be stored: its name has %s bytes, its value %s',
        -- What a cut leaves of a secret would not be recognized.
        case when length(p_name) > 500 then '...' else p_name end,
        coalesce(octet_length(p_name), 0), octet_length(p_value::text)),
      hint = 'Use a name of 1 to 200 bytes that does not begin with "attempt ". '
        'Store values over 4 MiB elsewhere and save a reference.';
  end if;
  return p_value;
end
$$;

-- Saves a step under the job's lease. Raises MJ001 if the lease is lost, or MJ005 if the step cannot be stored.
create or replace function mdm._store_step(
  p_job_id bigint,
  p_lease_no bigint,
  p_name text,
  p_value jsonb,
  p_value_text text)
returns void
language plpgsql
as $$
declare
  v_has_replaced boolean;
begin
  perform mdm.check_lease(p_job_id, p_lease_no);
  insert into mdm.aa_job_step as s (job_id, name, value, value_text)
  values (p_job_id, p_name, mdm._checked_step(p_name, p_value), p_value_text)
  on conflict (job_id, name) do update
  set (value, value_text, saved_at) = (excluded.value, excluded.value_text, excluded.saved_at)
  returning s.xmax <> '0' into v_has_replaced;
  -- The insert may have waited for a transaction that saved this step and finished the job, and that final value must
  -- stay. So if the insert has replaced a row, check the lease again, which raises an error if the job has ended. The
  -- returned xmax is nonzero only for a replaced row.
  if v_has_replaced then
    perform mdm.check_lease(p_job_id, p_lease_no);
  end if;
end
$$;

-- Saves the time and error of each job's failed attempt as a step, and keeps only the last 100 such steps of a job.
-- mdm.get_job shows these steps, since aa_job has only the last error. The ids must be sorted.
create or replace function mdm._record_failed_attempts(p_job_ids bigint[], p_errors text[])
returns void
language plpgsql
as $$
declare
  c_kept constant int := 100;
  v_job_id bigint;
begin
  insert into mdm.aa_job_step (job_id, name, value)
  select j.id, mdm._attempt_step(j.lease_no),
    jsonb_build_object('attempt', j.attempts, 'error', p_errors[width_bucket(j.id, p_job_ids)])
  from mdm.aa_job j
  where j.id = any (p_job_ids)
  on conflict do nothing;

  for v_job_id in
    select s.job_id
    from mdm.aa_job_step s
    where s.job_id = any (p_job_ids)
    group by s.job_id
    having count(*) > c_kept
  loop
    delete from mdm.aa_job_step s
    where s.job_id = v_job_id
      and s.name = any (array(
        -- Materialized, so that the planner cannot choose the index of all jobs' attempts.
        with own as materialized (
          select o.name, o.saved_at
          from mdm.aa_job_step o
          where o.job_id = v_job_id)
        select o.name
        from own o
        where mdm._is_attempt_step(o.name)
        order by o.saved_at desc
        offset c_kept));
  end loop;
end
$$;

-- Returns the value of a step as it was written.
-- The saved text is used only while it still matches the jsonb value, because save_steps replaces the value and leaves
-- the old text. The planner inlines this function.
create or replace function mdm._step_text(p_value jsonb, p_value_text text)
returns text
language sql
stable
parallel safe
as $$
  select case when p_value_text::jsonb = p_value then p_value_text else p_value::text end;
$$;
