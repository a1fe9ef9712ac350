-- The settings of every kind, and the retry delays that they produce. No column may be called burst: released
-- dashboards join this view with tenant_limits(), and do not qualify that name.
create or replace view mdm.v_job_kind with (security_barrier) as
select k.job_kind, k.description, k.priority, k.max_attempts, k.base_delay, k.max_delay,
  array(
    select least(k.base_delay * (2 ^ (n - 1)), k.max_delay)
    from generate_series(1, least(k.max_attempts - 1, 20)) n
    order by n) as delays,
  k.jitter, k.stale_ttl, k.handler_timeout, k.retention_done, k.retention_dlq, k.retention_failed, k.audit_level,
  k.tenant_required, k.redact, k.enabled, k.paused_until,
  case when not (select mdm.is_bound_login()) then k.paused_reason end as paused_reason, k.fair, k.max_running,
  k.max_running_per_tenant, k.max_rate, k.max_rate_per_tenant, k.strict_order, k.warn_after, k.queue, k.bulk_size,
  k.expires_after, k.on_death, k.react_to_cancel, k.shared_limit, k.burst as kind_burst, k.burst_per_tenant,
  k.max_running_per_lock_key, k.job_kind in (select d.job_kind from mdm.aa_job_declaration d) as is_declared,
  k.max_rate_per_lock_key, k.burst_per_lock_key, k.idempotent,
  coalesce((select d.applications from mdm.aa_job_declaration d where d.job_kind = k.job_kind), '{}') as applications
from mdm.aa_job_kind k
where mdm.require_isolation()
order by k.job_kind;

comment on view mdm.v_job_kind is 'The settings of every kind. Change them with mdm.set_job_kind.';
comment on column mdm.v_job_kind.job_kind is 'Job kind.';
comment on column mdm.v_job_kind.description is 'What a job of this kind does.';
comment on column mdm.v_job_kind.priority is 'Default priority; lower values run first.';
comment on column mdm.v_job_kind.max_attempts is 'Attempts before a job is dead.';
comment on column mdm.v_job_kind.base_delay is 'Backoff after the first failed attempt.';
comment on column mdm.v_job_kind.max_delay is 'Longest backoff.';
comment on column mdm.v_job_kind.delays is 'Backoff after each of the first 20 failed attempts, without jitter.';
comment on column mdm.v_job_kind.jitter is 'Fraction of the delay that is added at random.';
comment on column mdm.v_job_kind.stale_ttl is 'A running job is recovered after this long without a heartbeat.';
comment on column mdm.v_job_kind.handler_timeout is 'Maximum run time of a handler; NULL means no limit.';
comment on column mdm.v_job_kind.retention_done is 'How long done jobs are kept; NULL means forever.';
comment on column mdm.v_job_kind.retention_dlq is 'How long dead jobs are kept; NULL means forever.';
comment on column mdm.v_job_kind.retention_failed is 'How long cancelled jobs are kept; NULL means forever.';
comment on column mdm.v_job_kind.audit_level is
  '"full", or "exceptions" to omit the audit rows for enqueueing and success.';
comment on column mdm.v_job_kind.tenant_required is 'Whether a job of this kind must name a tenant.';
comment on column mdm.v_job_kind.redact is 'Payload keys whose values are hidden.';
comment on column mdm.v_job_kind.enabled is 'Whether new jobs can be enqueued.';
comment on column mdm.v_job_kind.paused_until is 'Jobs are not claimed before this time; infinity means until resumed.';
comment on column mdm.v_job_kind.paused_reason is 'Why it is paused. Hidden from tenant-bound logins.';
comment on column mdm.v_job_kind.fair is 'Whether jobs are claimed round-robin across tenants.';
comment on column mdm.v_job_kind.max_running is 'Concurrency limit across all runners; NULL means no limit.';
comment on column mdm.v_job_kind.max_running_per_tenant is 'Concurrency limit per tenant; NULL means no limit.';
comment on column mdm.v_job_kind.max_rate is 'Rate limit across all runners, such as 14/s; NULL means no limit.';
comment on column mdm.v_job_kind.max_rate_per_tenant is 'Rate limit per tenant; NULL means no limit.';
comment on column mdm.v_job_kind.strict_order is 'Whether a failed job keeps the later jobs of its lock key waiting.';
comment on column mdm.v_job_kind.warn_after is 'A due job that waits this long raises a warning; NULL means never.';
comment on column mdm.v_job_kind.queue is 'The queue of its handler, if that was registered from Python.';
comment on column mdm.v_job_kind.bulk_size is 'Jobs per call, if it has a bulk handler.';
comment on column mdm.v_job_kind.expires_after is 'A due job is cancelled after waiting this long; NULL means never.';
comment on column mdm.v_job_kind.on_death is 'The kind of the job that is enqueued when a job dies or expires.';
comment on column mdm.v_job_kind.react_to_cancel is 'Whether that job is also enqueued when a job is cancelled.';
comment on column mdm.v_job_kind.shared_limit is 'The shared limit that also counts its jobs; NULL means none.';
comment on column mdm.v_job_kind.kind_burst is
  'The setting burst: how many jobs may start together under max_rate; NULL means one second''s worth.';
comment on column mdm.v_job_kind.burst_per_tenant is 'Like burst, for max_rate_per_tenant.';
comment on column mdm.v_job_kind.max_running_per_lock_key is 'How many jobs may run at once with the same lock key.';
comment on column mdm.v_job_kind.is_declared is 'Whether application code has registered the kind.';
comment on column mdm.v_job_kind.max_rate_per_lock_key is 'Rate limit per lock key; NULL means no limit.';
comment on column mdm.v_job_kind.burst_per_lock_key is 'Like burst, for max_rate_per_lock_key.';
comment on column mdm.v_job_kind.idempotent is
  'Whether the jobs of a runner that is gone return early, whatever their stale_ttl, lock key or limit.';
comment on column mdm.v_job_kind.applications is
  'The Celery applications that declare the kind. The first one has registered it most recently.';
