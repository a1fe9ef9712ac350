-- Keeps the members of a batch that closed with failures, so that a replayed callback can count them again.
call pg_temp.migrate('0014_closed_batches', $migration$
create table mdm.aa_job_batch_closed (
  job_id bigint primary key,
  member_ids bigint[] not null
);

comment on table mdm.aa_job_batch_closed is
  'Batches that closed with dead or cancelled members. Replaying the callback reopens one; deleting it removes the row.';
comment on column mdm.aa_job_batch_closed.job_id is 'The callback.';
comment on column mdm.aa_job_batch_closed.member_ids is 'The jobs of the batch.';
$migration$);
