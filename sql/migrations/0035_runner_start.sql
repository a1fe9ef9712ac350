-- Runners get a start time, for Celery's inspect.
call pg_temp.migrate('0035_runner_start', $migration$
call pg_temp.lock_table('mdm.aa_job_known_runner');
alter table mdm.aa_job_known_runner add column started_at timestamptz not null default now();

comment on column mdm.aa_job_known_runner.started_at is 'When it registered.';
$migration$);
