-- Reads values by name for a login that sees several tenants.
create or replace function mdm.find_values(p_names text[], p_options jsonb default '{}')
returns setof jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_tenants uuid[] := mdm._tenants_of_options(p_options, array['tenant_id', 'with_parts']);
begin
  perform mdm.require_isolation();
  return query
    select jsonb_build_object(
      'name', coalesce(v.given_name, v.name),
      'tenant_id', v.tenant_id,
      'value', encode(v.value, 'base64'),
      'parts', v.parts,
      'is_old', v.given_name is null,  -- stored before version 0.5.0; Celery runners read this
      'part_values', case when p_options -> 'with_parts' = 'true' then (
        select coalesce(jsonb_agg(jsonb_build_object('part', p.part, 'place', p.place,
          'value', encode(p.value, 'base64')) order by p.place, p.part), '[]')
        from mdm.aa_job_value_part p
        where p.name = v.name) end)
    from mdm._named_values(p_names, v_tenants) v;
end
$$;

comment on function mdm.find_values(text[], jsonb) is
  'Returns an object for each name and tenant that has a value, with name, tenant_id, value in base64, and the number '
  'of parts. The option tenant_id selects one tenant, or with null none. The option with_parts adds part_values: a '
  'list with part, place and value. Raises MJ005 for an unknown option.';
