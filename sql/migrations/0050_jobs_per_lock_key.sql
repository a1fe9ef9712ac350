-- The kind setting max_running_per_lock_key.
call pg_temp.migrate('0050_jobs_per_lock_key', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
-- The table is small. Each check of a lock key reads up to this many jobs, hence the upper bound.
alter table mdm.aa_job_kind
  add column max_running_per_lock_key int not null default 1
    constraint aa_job_kind_max_running_per_lock_key_check check (max_running_per_lock_key between 1 and 1000)
    constraint aa_job_kind_strict_order_check check (max_running_per_lock_key = 1 or not strict_order),
  add column key_limit_lowered_at timestamptz;

comment on column mdm.aa_job_kind.max_running_per_lock_key is
  'A job of this kind runs only while at most this many jobs, of any kind, run with its lock key.';
comment on column mdm.aa_job_kind.key_limit_lowered_at is
  'When max_running_per_lock_key was last lowered. Jobs that were already running may exceed it.';

create type mdm._key_rules as (strict_kinds text[], max_running jsonb);

comment on type mdm._key_rules is
  'The kinds with strict_order, and {kind: max_running_per_lock_key} for those above 1. NULL = none. Private.';
$migration$);
