-- A job's state for the producer's own UI. The payload is left out.
create or replace function mdm.get_job(p_job_id bigint)
returns table (
  job_id bigint,
  job_kind text,
  tenant_id uuid,
  status mdm.job_status,
  attempts int,
  max_attempts int,
  available_at timestamptz,
  created_at timestamptz,
  completed_at timestamptz,
  last_error text,
  progress jsonb,
  result jsonb,
  errors jsonb)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select j.id, j.job_kind, j.tenant_id, j.status, j.attempts, j.max_attempts, coalesce(j.due_at, j.available_at),
    j.created_at, j.completed_at, j.last_error, s.progress, s.result, s.errors
  from mdm.aa_job j
  cross join lateral (
    select (array_agg(o.value) filter (where o.name = 'progress'))[1],
      (array_agg(o.value) filter (where o.name = 'result'))[1],
      jsonb_agg(o.value - 'crashed' || jsonb_build_object('at', o.saved_at) order by o.saved_at)
        filter (where mdm._is_attempt_step(o.name) or o.name = 'jobrunner.late_error')
    from mdm.aa_job_step o
    where o.job_id = j.id) s (progress, result, errors)
  where j.id = p_job_id;
$$;

comment on function mdm.get_job(bigint) is
  'Returns the state of a job without its payload, or no row if it does not exist or has been purged. progress '
  '({"done", "total", "note"}) is the last reported progress, and result the handler''s return value. errors lists the '
  'failed attempts, each with its number, time and error. An entry with "after_finish": true is an error or loss '
  'that came after the job was done. If a done job has no result, get_result_error says whether one was lost.';
