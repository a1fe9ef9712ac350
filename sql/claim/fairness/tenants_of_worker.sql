-- A job that works for many tenants cannot tell them from its own tenant: a process passes the work of its other jobs
-- to the one that is running. The known runners are read because a crash of the server empties the registry.
create or replace function mdm.tenants_of_worker(p_worker_id text)
returns uuid[]
language plpgsql
as $$
declare
  c_bound constant uuid[] := mdm.bound_tenants();
  c_registered constant uuid[] := (select k.tenant_ids from mdm.aa_job_known_runner k where k.runner_id = p_worker_id);
begin
  if c_registered is null or c_bound is null then
    return coalesce(c_registered, c_bound);
  end if;
  return mdm._served_tenants(c_registered, c_bound);
end
$$;

comment on function mdm.tenants_of_worker(text) is
  'For a kind''s own security definer functions. Returns the tenants that a worker has registered for and that the '
  'login may see, or NULL for all.';
