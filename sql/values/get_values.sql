-- Reads values by name. Names cannot be listed, so a random one keeps its value private.
create or replace function mdm.get_values(p_names text[])
returns table (name text, tenant_id uuid, value bytea, parts int)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
begin
  return query
    select v.name, v.tenant_id, v.value, v.parts
    from mdm.aa_job_value v
    where v.name = any (p_names)
      and mdm._may_see_value(v, v_bound);
end
$$;

comment on function mdm.get_values(text[]) is
  'Returns those of the named values that exist and have not expired, each with the number of its parts.';
