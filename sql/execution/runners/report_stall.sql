-- Lets a runner report that it cannot record outcomes. Nobody else can tell, because its heartbeats go on, and its
-- finished jobs look as if they were running.
create or replace function mdm.report_stall(p_runner_id text, p_stalled boolean)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
begin
  -- The cause of the stall may be that commits wait for a standby.
  perform set_config('synchronous_commit', 'off', true);
  update mdm.aa_job_known_runner r
  set stalled_since = case when p_stalled then clock_timestamp() end
  where r.runner_id = p_runner_id
    and (r.stalled_since is not null) <> (p_stalled is true)
    and (v_bound is null or r.tenant_ids <@ v_bound);
end
$$;

comment on function mdm.report_stall(text, boolean) is
  'Records whether a registered runner cannot record the outcomes of its jobs, which is a warning.';
