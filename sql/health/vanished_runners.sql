-- job_runners also lists workers that never registered, which may be alive. These did register, and fell silent.
create or replace function mdm.vanished_runners()
returns table (runner_id text, seen_at timestamptz, running bigint)
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select r.runner_id, r.seen_at, r.jobs
  from mdm._vanished_runners() r
  order by r.seen_at, r.runner_id;
$$;

comment on function mdm.vanished_runners() is
  'Lists the runners that have stopped reporting but still have running jobs, also after a crash or failover of the '
  'server. Pass each runner_id to recover_runner once you know that it is dead.';
