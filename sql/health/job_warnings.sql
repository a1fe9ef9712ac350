-- The columns of job_incidents that a kind's own checks return too.
create or replace function mdm.job_warnings()
returns table (job_kind text, name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select i.job_kind, i.name, i.tenant_id, i.amount, i.value, i.warning
  from mdm.job_incidents() i;
$$;

comment on function mdm.job_warnings() is
  'Lists current incidents, each with a name (such as long_wait, no_runner or retrying), a size (amount), the '
  'facts (value) and a remedy (warning). A kind adds its own with a function mdm._KIND_warnings() that belongs to '
  'mdm_owner and returns these columns without job_kind. It is called for a paused kind too. A tenant-bound login '
  'sees only what concerns its tenants.';
