-- The kind settings max_rate_per_lock_key and burst_per_lock_key.
call pg_temp.migrate('0056_kind_key_rates', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
-- The table is small.
alter table mdm.aa_job_kind
  add column max_rate_per_lock_key text
    constraint aa_job_kind_max_rate_per_lock_key_check
    check (max_rate_per_lock_key ~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$'),
  add column burst_per_lock_key int
    constraint aa_job_kind_burst_per_lock_key_check check (burst_per_lock_key between 1 and 1000000);

-- squawk-ignore require-concurrent-index-deletion
drop index mdm.ix_aa_job_kind_rated;
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_kind_rated on mdm.aa_job_kind (job_kind)
  where max_rate is not null or max_rate_per_tenant is not null or max_rate_per_lock_key is not null
    or shared_limit is not null or has_cool_downs;

alter type mdm._key_rules add attribute bucket_kinds text[];

comment on column mdm.aa_job_kind.max_rate_per_lock_key is 'Rate limit for each lock key; NULL = no limit.';
comment on column mdm.aa_job_kind.burst_per_lock_key is 'Like burst, for max_rate_per_lock_key.';
comment on index mdm.ix_aa_job_kind_rated is 'Finds the kinds that have a rate, a shared limit or cool-downs.';
comment on type mdm._key_rules is
  'The kinds with strict_order, {kind: max_running_per_lock_key} for those above 1, and the kinds whose lock keys may '
  'have a rate or a cool-down. NULL = none. Private.';
$migration$);
