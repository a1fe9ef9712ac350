-- Tells a new installation from a neglected one. A function, because a view cannot pin its plan.
create or replace function mdm.first_job_at()
returns timestamptz
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
  select mdm.require_isolation();
  select j.created_at from mdm.aa_job j order by j.id limit 1;
$$;

comment on function mdm.first_job_at() is
  'Returns when the oldest stored job was enqueued, or NULL if there are no jobs. Used by v_job_health.';
