-- The released result of get_signal has no room for this.
create or replace function mdm.get_signal_decimals(p_key text, p_tenant_id uuid default null)
returns jsonb
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return (
    select s.decimals
    from mdm.aa_job_signal s
    where s.key = p_key
      and (s.tenant_id = p_tenant_id or (s.tenant_id is null and p_tenant_id is null))
      and coalesce(mdm._tenant_or_nil(p_tenant_id) = any (mdm.bound_tenants()), true));
end
$$;

comment on function mdm.get_signal_decimals(text, uuid) is
  'Returns which texts in the value that get_signal returns were Python Decimals, for a direct call of a workflow.';
