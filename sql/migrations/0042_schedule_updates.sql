-- Most runs of a frequent schedule add no index entries.
call pg_temp.migrate('0042_schedule_updates', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
alter table mdm.aa_job_schedule set (fillfactor = 25);

comment on column mdm.aa_job_schedule.due_at is
  'The next job is enqueued when both this time and next_at have passed. After an error, it is the retry time.';
$migration$);
