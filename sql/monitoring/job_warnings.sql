-- The incidents that need an operator. v_job_health shows their sentences and job_metrics exports their amounts, so
-- each condition is stated once.
create or replace function mdm.job_warnings()
returns table (job_kind text, name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
begin
  return query
    with active as materialized (
      select k as kind, k.job_kind
      from mdm.aa_job_kind k
      where (k.paused_until > clock_timestamp()) is not true)
    select null, w.name, w.tenant_id, w.amount, w.value, w.warning
    from mdm._warn_vanished_runners() w
    union all
    select k.job_kind, w.name, w.tenant_id, w.amount, w.value, w.warning
    from active k
    cross join lateral mdm._warn_no_runner(k.kind) w
    union all
    select w.job_kind, w.name, w.tenant_id, w.amount, w.value, w.warning
    from mdm._warn_retrying() w
    union all
    select w.job_kind, w.name, w.tenant_id, w.amount, w.value, w.warning
    from mdm._warn_blocked_keys() w
    union all
    select k.job_kind, w.name, w.tenant_id, w.amount, w.value, w.warning
    from active k
    cross join lateral (
      select p.oid
      from pg_catalog.pg_proc p
      where p.proname = ('_' || k.job_kind || '_warnings')::name
        and p.proname::text = '_' || k.job_kind || '_warnings'  -- the cast to name truncates
        and p.pronamespace = 'mdm'::regnamespace
        and p.proowner = mdm._owner()
        and p.pronargs = 0
      offset 0) hook
    cross join lateral mdm._call_warning_hook(hook.oid) w;
end
$$;

comment on function mdm.job_warnings() is
  'Lists current incidents, each with a name (such as no_runner, vanished_runner or retrying), a size (amount), the '
  'facts (value) and a remedy (warning). A kind adds its own with a function mdm._KIND_warnings() that belongs to '
  'mdm_owner and returns these columns without job_kind. A tenant-bound login sees only what concerns its tenants.';
