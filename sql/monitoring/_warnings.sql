-- The checks behind job_warnings. Each returns a row for each incident, at a cost that does not grow with the backlog.

-- A broken hook must not hide the other warnings, so its error becomes one.
create or replace function mdm._call_warning_hook(p_function regproc)
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
begin
  return query execute format(
    'select w.name, w.tenant_id, w.amount, w.value, w.warning from %s() w where $1 is null or w.tenant_id = any ($1)',
    p_function) using v_bound;
exception
  when syntax_error_or_access_rule_violation or data_exception or plpgsql_error then
    return query
      select 'broken_check', null::uuid, 1::bigint, sqlerrm, format('A health check failed. Repair %s().', p_function)
      where v_bound is null;
end
$$;

comment on function mdm._call_warning_hook(regproc) is
  'Returns the warnings of a kind''s own function that the login may see. Private.';
