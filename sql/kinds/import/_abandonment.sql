-- A job that is cancelled, or whose runner dies in the last attempt, cannot mark its import as failed. Maintenance does
-- that minutes later, in mdm.settle_imports. Until then, readers learn it from the job.

-- Returns the error for an import that this job has left unfinished.
create or replace function mdm._describe_abandonment(p_import mdm.aa_import, p_job_id bigint)
returns text
language sql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
  select coalesce(
    'the import job was cancelled: ' || substring(j.last_error from '^(?:stopped|expired): (.+)'),
    case when j.status = 'failed' then 'the import job was cancelled' end,
    p_import.error,
    'the import job ended without a result')
  from mdm.aa_job j
  where j.id = p_job_id;
$$;

-- Returns the error that mdm.settle_imports is going to give an import, or NULL if it will leave the import alone.
-- Reads only the jobs that have died since the import was submitted.
create or replace function mdm._find_abandonment(p_import mdm.aa_import, p_submitted_at timestamptz)
returns text
language sql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set jit = off
as $$
  select mdm._describe_abandonment(p_import, d.id)
  from (
    select j.id
    from mdm.aa_job j
    where p_import.status in ('pending', 'running')
      and j.status in ('dlq', 'failed')
      and j.job_kind = 'bulk_import'
      and j.completed_at >= coalesce(p_submitted_at, '-infinity')
      and (j.tenant_id = p_import.tenant_id and lower(j.payload ->> 'import_id') = p_import.id::text) is true
    order by j.completed_at desc
    limit 1) d
  where mdm._abandoned_objects('bulk_import', 'import_id', array[d.id], null) <> '{}';
$$;
