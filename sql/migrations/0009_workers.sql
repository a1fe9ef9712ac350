-- The number of free and stuck workers of each runner.
call pg_temp.migrate('0009_workers', $migration$

-- What its workers do.
do $$
begin
  if not exists (select from pg_catalog.pg_attribute a where a.attrelid = 'mdm.aa_job_runner'::regclass and a.attname = 'free') then
    call pg_temp.lock_table('mdm.aa_job_runner');
    alter table mdm.aa_job_runner add column free int, add column stuck int, add column busy_since timestamptz;
  end if;
end
$$;

comment on column mdm.aa_job_runner.free is 'Idle workers; NULL if not reported.';
comment on column mdm.aa_job_runner.stuck is 'Handlers that are still running after cancellation.';
comment on column mdm.aa_job_runner.busy_since is 'Since when all workers have been busy; NULL if one is idle.';

$migration$);
