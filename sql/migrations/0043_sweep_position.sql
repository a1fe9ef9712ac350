-- A sweep runs in bounded pieces, and remembers where the next one starts.
call pg_temp.migrate('0043_sweep_position', $migration$
call pg_temp.lock_table('mdm.aa_job_sweep');
-- The table holds a row or two.
alter table mdm.aa_job_sweep
  add column binding bigint not null default 0,
  add column resume_after text;
-- squawk-ignore ban-drop-constraint
alter table mdm.aa_job_sweep drop constraint aa_job_sweep_pkey;
-- squawk-ignore adding-serial-primary-key-field, constraint-missing-not-valid
alter table mdm.aa_job_sweep add primary key (binding, paused_until);
-- The position names a lock key. Without a policy, only the owner sees it.
alter table mdm.aa_job_sweep enable row level security;

comment on table mdm.aa_job_sweep is
  'The pause and position that sessions share after a slow sweep of the parked jobs. Usually empty or expired.';
comment on column mdm.aa_job_sweep.binding is 'A hash of the tenants that the login is bound to; 0 = it sees all.';
comment on column mdm.aa_job_sweep.resume_after is
  'The last lock key or tenant limit of an unfinished sweep; NULL = the next sweep starts at the beginning.';

create sequence mdm.aa_job_sweep_cancels minvalue 0;

comment on sequence mdm.aa_job_sweep_cancels is
  'Twice the number of sweeps cancelled in a row, less one until a claim has started the pause for the last.';
$migration$);
