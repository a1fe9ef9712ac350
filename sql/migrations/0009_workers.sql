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

comment on column mdm.aa_job_runner.free is 'Workers that could take a job; NULL = it does not tell.';
comment on column mdm.aa_job_runner.stuck is 'Handlers that go on though their jobs were taken away; others work in their place.';
comment on column mdm.aa_job_runner.busy_since is 'Since when no worker is free, NULL = one is.';

$migration$);
