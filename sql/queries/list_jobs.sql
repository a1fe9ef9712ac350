-- A page of jobs in any state. The scan is bounded by the number of jobs, where search_jobs bounds it by time.
create or replace function mdm.list_jobs(
  p_filter jsonb default '{}',
  p_limit int default 50,
  p_before jsonb default null)
returns table (
  job_id bigint,
  job_kind text,
  tenant_id uuid,
  tenant_name text,
  status mdm.job_status,
  at timestamptz,
  attempts int,
  max_attempts int,
  last_error text,
  key jsonb)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
declare
  c_max_reads constant int := 20000;
  v_limit int := coalesce(p_limit, 50);
  v_filter jsonb := mdm._parse_needs_signal(mdm._parse_filter(coalesce(p_filter, '{}'), array[
    'job_kind', 'status', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error',
    'needs_signal', 'task']));
  -- With a status but no kind, each candidate costs a read in every kind's part of the index.
  v_reads_per_job int := case
    when v_filter ->> 'status' is null or v_filter ->> 'job_kind' is not null then 1
    else (select greatest(count(*), 1) from mdm.aa_job_kind k)
  end;
  v_max_jobs int := greatest(v_limit, c_max_reads / v_reads_per_job);
begin
  perform mdm.require_isolation();
  perform mdm._check_limit(p_limit, 'Use p_before to read more jobs page by page.');
  return query
    select s.job_id, s.job_kind, s.tenant_id, s.tenant_name, s.status, s.at, s.attempts, s.max_attempts,
      case when s.job_id is not null then s.last_error
        else format('%s jobs looked at: pass this key as p_before to continue', v_max_jobs) end,
      s.key
    from mdm._scan_jobs(v_filter, v_limit, p_before, v_max_jobs, p_deadline => null, p_with_arguments => false) s;
end
$$;

comment on function mdm.list_jobs(jsonb, int, jsonb) is
  'Returns up to p_limit (1 to 10,000) jobs that match p_filter. Filter keys: job_kind, status, tenant (name or ID), '
  'tenant_id (null for jobs without a tenant), completed_after, completed_before, last_error (substring), '
  'task (the full name of a Django or Celery task; a job that is neither goes by its kind), '
  'similar_error (see group_dead_jobs) and needs_signal (true for jobs that wait for a signal). '
  'Pending jobs are listed in claim order, running jobs longest first, and '
  'completed jobs latest first; without a status, the newest job comes first. "at" is the due, claim or completion '
  'time. For the next page, pass the last row''s key as p_before. A call scans at most 20,000 jobs; a final row '
  'without job_id means that more remain. Raises MJ005 for an invalid filter, limit or key.';
