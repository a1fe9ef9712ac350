-- The settings that a runner needs for its kinds.
create or replace function mdm.job_kind_settings(p_kinds text[])
returns table (job_kind text, stale_ttl interval, handler_timeout interval, paused boolean)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select k.job_kind, k.stale_ttl, k.handler_timeout, mdm._is_paused(k, clock_timestamp())
  from mdm.aa_job_kind k
  where k.job_kind = any (p_kinds)
  order by k.job_kind;
$$;

comment on function mdm.job_kind_settings(text[]) is
  'Returns the settings that a runner needs, one row for each registered kind in p_kinds.';
