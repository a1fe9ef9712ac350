-- Kind settings for rate limits and strict order.
call pg_temp.migrate('0019_rates_and_order', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
-- The table is small. A rate has a digit other than 0, and few enough digits that no arithmetic overflows.
alter table mdm.aa_job_kind
  add column max_rate text
    constraint aa_job_kind_max_rate_check
    check (max_rate ~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$'),
  add column max_rate_per_tenant text
    constraint aa_job_kind_max_rate_per_tenant_check
    check (max_rate_per_tenant ~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$'),
  add column strict_order boolean not null default false;

comment on column mdm.aa_job_kind.max_rate is
  'Rate limit across all runners, such as 14/s, 100/m or 0.5/h; NULL = no limit.';
comment on column mdm.aa_job_kind.max_rate_per_tenant is 'Rate limit for each tenant; NULL = no limit.';
comment on column mdm.aa_job_kind.strict_order is
  'Whether a job keeps the later jobs of its lock key waiting until it is done, cancelled or discarded.';
$migration$);
