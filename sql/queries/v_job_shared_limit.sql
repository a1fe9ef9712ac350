-- The settings and members of every shared limit.
create or replace view mdm.v_job_shared_limit with (security_barrier) as
select l.name,
  array(select k.job_kind from mdm.aa_job_kind k where k.shared_limit = l.name order by k.job_kind) as job_kinds,
  l.max_running, l.max_rate, l.burst, l.max_running_per_tenant, l.max_rate_per_tenant, l.burst_per_tenant,
  l.max_rate_per_lock_key, l.burst_per_lock_key
from mdm.aa_job_shared_limit l
where mdm.require_isolation()
order by l.name;

comment on view mdm.v_job_shared_limit is
  'The limits that several kinds share. Change them with mdm.set_shared_limit.';
comment on column mdm.v_job_shared_limit.name is 'The name, which kinds give as their shared_limit.';
comment on column mdm.v_job_shared_limit.job_kinds is 'Its members: the kinds whose jobs it counts together.';
comment on column mdm.v_job_shared_limit.max_running is 'Concurrency limit across all runners; NULL means no limit.';
comment on column mdm.v_job_shared_limit.max_rate is
  'Rate limit across all runners, such as 14/s; NULL means no limit.';
comment on column mdm.v_job_shared_limit.burst is
  'How many jobs may start together under max_rate; NULL means one second''s worth, and at least one.';
comment on column mdm.v_job_shared_limit.max_running_per_tenant is 'Concurrency limit per tenant; NULL means no limit.';
comment on column mdm.v_job_shared_limit.max_rate_per_tenant is 'Rate limit per tenant; NULL means no limit.';
comment on column mdm.v_job_shared_limit.burst_per_tenant is 'Like burst, for max_rate_per_tenant.';
comment on column mdm.v_job_shared_limit.max_rate_per_lock_key is 'Rate limit per lock key; NULL means no limit.';
comment on column mdm.v_job_shared_limit.burst_per_lock_key is 'Like burst, for max_rate_per_lock_key.';
