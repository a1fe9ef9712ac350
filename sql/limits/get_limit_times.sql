-- Reading the rates of thousands of tenants takes long, so a worker first asks whether any has changed.
create or replace function mdm.get_limit_times(p_kinds text[])
returns jsonb
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select coalesce(jsonb_object_agg(k.job_kind, k.limits_set_at), '{}')
  from mdm.aa_job_kind k
  where k.job_kind = any (p_kinds);
$$;

comment on function mdm.get_limit_times(text[]) is
  'Returns an object with the time at which a limit of each registered kind in p_kinds last changed, or null. If it '
  'differs from the last answer, a worker should read rate_limits again.';
