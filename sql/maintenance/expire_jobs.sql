-- Cancels the expired jobs that no claim reaches: parked ones, and those of a paused, full or unserved kind. Also
-- tries again to enqueue the on_death jobs whose enqueue has failed.
create or replace function mdm.expire_jobs(p_limit int default 500)
returns table (jobs int, has_more boolean)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_limit constant int := coalesce(p_limit, 500);
  v_has_reactions boolean;
begin
  perform mdm.require_isolation();
  perform mdm._check_limit(p_limit);
  v_has_reactions := mdm._retry_reactions(c_limit);
  return query
    select e.o_expired, e.o_has_more or v_has_reactions
    from mdm._expire_overdue(c_limit, clock_timestamp()) e;
end
$$;

comment on function mdm.expire_jobs(int) is
  'Cancels up to p_limit (1 to 10,000) jobs that have not started within their expires_after. Returns how many, and '
  'whether to call it again. Runners call it every minute, and mdm.cleanup_jobs includes it. A claim never starts '
  'an expired job in any case. Audited as job_stop with the reason expired. Also enqueues the on_death jobs that '
  'were refused earlier. Raises MJ005 for an invalid limit.';
