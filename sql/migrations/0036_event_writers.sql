-- The events of waits name their transaction, so that a scan can skip those that it has seen.
call pg_temp.migrate('0036_event_writers', $migration$

call pg_temp.lock_table('mdm.aa_job_wait_event');
-- In two steps, so that the table is not rewritten.
alter table mdm.aa_job_wait_event add column xid xid8;
alter table mdm.aa_job_wait_event alter column xid set default pg_current_xact_id();
-- The time is an expression, so that the planner cannot take the primary key for a condition on it.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_wait_event_xid on mdm.aa_job_wait_event (xid, (due_at at time zone 'UTC'));

comment on column mdm.aa_job_wait_event.xid is 'The transaction that added the event.';
comment on index mdm.ix_aa_job_wait_event_xid is 'Finds the events that have committed since a session last looked.';

$migration$);
