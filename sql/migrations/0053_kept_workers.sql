-- A claim can keep a worker free for a member of a shared limit.
call pg_temp.migrate('0053_kept_workers', $migration$
call pg_temp.lock_table('mdm.aa_job_member_turn');
alter table mdm.aa_job_member_turn add column worker_kept_until timestamptz, add column kept_worker_id text;

comment on column mdm.aa_job_member_turn.worker_kept_until is
  'Until this time, the claims of kept_worker_id leave one place of their batch empty for the member.';
comment on column mdm.aa_job_member_turn.kept_worker_id is 'The worker that was last kept free for the member.';
$migration$);
