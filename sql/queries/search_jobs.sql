-- Finds jobs by key or payload. The scan is bounded by time, where list_jobs bounds it by the number of jobs.
create or replace function mdm.search_jobs(
  p_filter jsonb default '{}',
  p_limit int default 50,
  p_before jsonb default null,
  p_budget interval default '2 seconds')
returns table (
  job_id bigint,
  job_kind text,
  tenant_id uuid,
  tenant_name text,
  status mdm.job_status,
  at timestamptz,
  duration interval,
  attempts int,
  max_attempts int,
  idempotency_key text,
  lock_key text,
  arguments text,
  last_error text,
  key jsonb)
language plpgsql
stable
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_budget interval := coalesce(p_budget, '2 seconds');
  v_filter jsonb := mdm._parse_search(p_filter);
begin
  perform mdm.require_isolation();
  perform mdm._check_limit(p_limit, 'Use p_before to read more jobs page by page.');
  if v_budget not between interval '0' and interval '1 minute' then
    raise exception using errcode = 'MJ005',
      message = format('p_budget must be between 0 and 1 minute, got %s', p_budget),
      hint = 'Use p_before to continue a search that ran out of time.';
  end if;
  return query
    select s.job_id, s.job_kind, s.tenant_id, s.tenant_name, s.status, case when s.job_id is not null then s.at end,
      s.duration, s.attempts, s.max_attempts,
      case when m.needs_mask then mdm._shown_key(s.job_id, s.idempotency_key, true) else s.idempotency_key end,
      case when m.needs_mask then mdm._shown_key(s.job_id, s.lock_key, true) else s.lock_key end,
      s.arguments, s.last_error, s.key
    from mdm._scan_jobs(v_filter, coalesce(p_limit, 50), p_before,
      p_max_jobs => null, p_deadline => clock_timestamp() + v_budget, p_with_arguments => true) s
    cross join lateral (
      select exists (select from mdm._key_sources(s.job_id, concat(s.idempotency_key, s.lock_key)))
      offset 0) m (needs_mask);
end
$$;

comment on function mdm.search_jobs(jsonb, int, jsonb, interval) is
  'Returns up to p_limit (1 to 10,000) jobs that match every key of p_filter, with the start of their redacted '
  'arguments and the duration of their last attempt. Takes the filter keys of list_jobs, and: idempotency_key (exact, '
  'uses an index); lock_key (exact); payload (fields compared as text, with dots for nesting, such as {"order.id": '
  '4711}); text (part of either key or of a task''s name, or a whole payload value, an email address in any case); '
  'batch (a callback_id from job_batch); parent (a '
  'workflow''s ID, optionally with the name of its wait); job_ids (an array); delayed (true '
  'for pending jobs that are not yet due); retrying (true for those of them that have failed). Redacted values never '
  'match. Jobs are ordered as in list_jobs, or newest first with idempotency_key, batch, parent or job_ids. '
  'The search stops after about p_budget (at most 1 minute); a final row without job_id then means that more '
  'jobs remain. To continue, pass the last row''s key as p_before. Raises MJ005 for an invalid argument.';
