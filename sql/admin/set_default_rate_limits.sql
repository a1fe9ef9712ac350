-- Gives a tenant its initial rate limits. The platform calls it when it creates the tenant.
create or replace function mdm.set_default_rate_limits(
  p_tenant_id uuid,
  p_kinds text[] default null,
  p_rps double precision default 10,
  p_burst int default 20)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_rps numeric := round(coalesce(p_rps, 10)::numeric, 9);
  v_burst int := coalesce(p_burst, 20);
  v_kinds text[] := coalesce(p_kinds, array(
    select k.job_kind
    from mdm.aa_job_kind k
    left join mdm.aa_job_shared_limit l on l.name = k.shared_limit
    where k.tenant_required and k.enabled and coalesce(k.max_rate_per_tenant, l.max_rate_per_tenant) is null));
  v_metadata jsonb;
  v_unknown text;
  v_set jsonb;
  v_new jsonb;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{aa_tenant}');
  if v_rps not between 0 and 1000000 or v_burst not between 1 and 1000000 then
    raise exception using errcode = 'MJ005',
      message = format('invalid rate limit: %s jobs/s with a burst of %s', v_rps, v_burst),
      hint = 'p_rps must be between 0 and 1000000, and p_burst between 1 and 1000000.';
  end if;
  select string_agg(quote_nullable(u.kind), ', ' order by u.kind)
  into v_unknown
  from unnest(v_kinds) u (kind)
  where mdm._settings_with(u.kind, '{}') is null;
  if v_unknown is not null then
    raise exception using errcode = 'MJ003', message = format('unknown job kind %s', v_unknown),
      hint = 'Check the name in mdm.v_job_kind, or register the kind first.';
  end if;
  if p_tenant_id <> all (mdm.bound_tenants()) then
    raise exception using errcode = 'MJ007', message = format('this login is not bound to tenant %s', p_tenant_id),
      hint = mdm._binding_hint('Use a login that is bound to this tenant, or to none.');
  end if;
  select coalesce(t.metadata, '{}') into v_metadata from mdm.aa_tenant t where t.id = p_tenant_id for no key update;
  if not found or jsonb_typeof(v_metadata) <> 'object' then
    raise exception using errcode = 'MJ005',
      message = format('no tenant %s whose metadata is a JSON object', coalesce(p_tenant_id::text, 'NULL')),
      hint = 'Check the id and the metadata in mdm.aa_tenant, or create the tenant first.';
  end if;

  v_set := case when jsonb_typeof(v_metadata -> 'rate_limit') = 'object' then v_metadata -> 'rate_limit' else '{}' end;
  select coalesce(jsonb_object_agg(u.kind, jsonb_build_object('rps', v_rps, 'burst', v_burst)), '{}')
  into v_new
  from unnest(v_kinds) u (kind)
  where not v_set ? u.kind;
  if v_new <> '{}' then
    update mdm.aa_tenant t
    set metadata = v_metadata || jsonb_build_object('rate_limit', v_set || v_new)
    where t.id = p_tenant_id;
  end if;
  return (select count(*) from jsonb_object_keys(v_new));
end
$$;

comment on function mdm.set_default_rate_limits(uuid, text[], double precision, int) is
  'Gives a new tenant default rate limits in aa_tenant.metadata.rate_limit, and returns how many were added. Existing '
  'limits stay. p_kinds: it may also name shared limits, and defaults to the kinds that require a tenant and have no '
  'max_rate_per_tenant, either their own or that of a shared limit. p_rps is jobs per second, and p_burst the burst '
  'size. Errors: MJ003 unknown kind; MJ005 invalid number or unknown tenant; MJ007 the login is bound to other '
  'tenants.';
