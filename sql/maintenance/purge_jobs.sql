-- Deletes finished jobs that are past their kind's retention.
create or replace function mdm.purge_jobs(p_limit int default 1000)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  perform mdm._check_limit(p_limit);
  return mdm._purge_jobs(coalesce(p_limit, 1000), '-infinity', 'infinity');
end
$$;

comment on function mdm.purge_jobs(int) is
  'Deletes up to p_limit (1 to 10,000) finished jobs that are past their kind''s retention, and returns the count. '
  'Audit rows stay, and dead or cancelled jobs are audited as job_discard. A job is kept if its kind''s cleanup '
  'function fails, while an older job with the same idempotency key is not done, or while it needs a repair, or is '
  'dead and blocks its lock key under strict_order. If another transaction locks a row that the purge needs for over '
  'half a second, it warns and leaves that kind''s jobs to a later call. Errors: MJ005 invalid limit.';
