-- Finds the live runners without reading the row versions that an old snapshot keeps.
call pg_temp.migrate('0037_live_runners', $migration$

call pg_temp.lock_table('mdm.aa_job_runner');
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_runner_expiry on mdm.aa_job_runner (expires_at, hashtext(runner_id));
-- Under an old snapshot, an update adds index entries unless its page has room.
alter table mdm.aa_job_runner set (fillfactor = 10);

comment on index mdm.ix_aa_job_runner_expiry is
  'Serves enqueues, announcements and monitoring while an old snapshot is held.';
comment on column mdm.aa_job_runner.expires_at is
  'The runner is presumed dead after this time, or 90 seconds after seen_at if that is earlier.';

$migration$);
