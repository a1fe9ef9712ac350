-- Lets a runner report that the server refuses to give it more connections. Nobody else can tell, because the jobs that
-- wait for a connection look as if they were running.
create or replace function mdm.report_connections(p_runner_id text, p_refused boolean)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
begin
  -- The lock makes the commit wait for the disk and the standby even if nothing changes. Runners time their commits so.
  perform
  from mdm.aa_job_known_runner r
  where r.runner_id = p_runner_id
    and (v_bound is null or r.tenant_ids <@ v_bound)
  for no key update skip locked;
  update mdm.aa_job_known_runner r
  set refused_since = case when p_refused then clock_timestamp() end
  where r.runner_id = p_runner_id
    and (r.refused_since is not null) <> (p_refused is true)
    and (v_bound is null or r.tenant_ids <@ v_bound);
end
$$;

comment on function mdm.report_connections(text, boolean) is
  'Records whether the server refuses a registered runner further connections. After 30 seconds, that is a warning.';
