-- The settings max_rate_per_lock_key and burst_per_lock_key of shared limits.
call pg_temp.migrate('0057_shared_key_rates', $migration$
call pg_temp.lock_table('mdm.aa_job_shared_limit');
-- The table is small.
alter table mdm.aa_job_shared_limit
  add column max_rate_per_lock_key text
    constraint aa_job_shared_limit_max_rate_per_lock_key_check
    check (max_rate_per_lock_key ~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$'),
  add column burst_per_lock_key int
    constraint aa_job_shared_limit_burst_per_lock_key_check check (burst_per_lock_key between 1 and 1000000);

comment on column mdm.aa_job_shared_limit.max_rate_per_lock_key is 'Rate limit for each lock key; NULL = no limit.';
comment on column mdm.aa_job_shared_limit.burst_per_lock_key is 'Like burst, for max_rate_per_lock_key.';
$migration$);
