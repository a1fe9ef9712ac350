-- Shared values: who may see them, and their expiry.

create or replace function mdm._may_see_value(p_value mdm.aa_job_value, p_bound_tenants uuid[])
returns boolean
language sql
stable
parallel safe
as $$
  select coalesce(p_value.expires_at > statement_timestamp(), true)
    and (p_bound_tenants is null or mdm._tenant_or_nil(p_value.tenant_id) = any (p_bound_tenants));
$$;

comment on function mdm._may_see_value(mdm.aa_job_value, uuid[]) is
  'Returns whether a value has not expired, and belongs to one of these tenants. NULL stands for all. Private.';

-- Prepares a write. An expired value is deleted first, or the new one would inherit its parts.
create or replace function mdm._clear_expired_value(p_name text, p_tenant_id uuid)
returns uuid
language plpgsql
as $$
declare
  c_name_bytes constant int := 1000;
  v_bound uuid[] := mdm.bound_tenants();
  v_tenant_id uuid := coalesce(p_tenant_id, v_bound[1]);
begin
  if coalesce(octet_length(p_name), 0) not between 1 and c_name_bytes then
    perform mdm._raise('MJ005', format('the name of a value has %s bytes', coalesce(octet_length(p_name), 0)), null,
      'Use a name of 1 to 1,000 bytes.');
  end if;
  delete from mdm.aa_job_value v where v.name = p_name and v.expires_at <= statement_timestamp();
  if v_bound is not null and (v_tenant_id <> all (v_bound) or exists (
    select from mdm.aa_job_value v where v.name = p_name and not mdm._may_see_value(v, v_bound)))
  then
    perform mdm._raise('MJ007', format('the value %L belongs to another tenant', left(p_name, 100)), null,
      'Use a login that is bound to that tenant, or to none.');
  end if;
  return v_tenant_id;
end
$$;

comment on function mdm._clear_expired_value(text, uuid) is
  'Deletes the value of this name if it has expired, and returns the tenant for a new one. Raises MJ005 or MJ007 if '
  'the login may not write it. Private.';

create or replace function mdm._purge_values(p_limit int)
returns int
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_deleted int;
begin
  delete from mdm.aa_job_value v
  where v.name = any (array(
    select e.name
    from mdm.aa_job_value e
    where e.expires_at <= v_now
    order by e.expires_at
    limit p_limit
    for update skip locked));
  get diagnostics v_deleted = row_count;
  return v_deleted;
end
$$;

comment on function mdm._purge_values(int) is 'Deletes up to p_limit expired values, and returns how many. Private.';
