-- Lets all sessions share the pause after a slow sweep of the parked jobs.
call pg_temp.migrate('0017_sweep_pause', $migration$
create unlogged table mdm.aa_job_sweep (
  paused_until timestamptz primary key);

comment on table mdm.aa_job_sweep is
  'The pause after the last slow sweep of the parked jobs, which all sessions observe. Usually empty or expired.';
comment on column mdm.aa_job_sweep.paused_until is 'When claims may sweep again.';
$migration$);
