-- A run that was replayed is open again, although it is not the schedule's latest.
call pg_temp.migrate('0060_replayed_runs', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
alter table mdm.aa_job_schedule add column replayed_job_id bigint;

comment on column mdm.aa_job_schedule.replayed_job_id is
  'Without overlap, the first job of a run that has been replayed since the latest job was enqueued.';
$migration$);
