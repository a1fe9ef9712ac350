-- The kind setting react_to_cancel.
call pg_temp.migrate('0031_react_to_cancel', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
alter table mdm.aa_job_kind add column react_to_cancel boolean not null default false;

comment on column mdm.aa_job_kind.react_to_cancel is
  'Whether the on_death job is also enqueued when an unfinished job is cancelled or discarded.';
$migration$);
