-- Running jobs, longest-running first.
create or replace view mdm.v_job_running with (security_barrier = true) as
select j.id, j.job_kind, j.tenant_id, j.attempts, j.claimed_by,
  date_trunc('second', clock_timestamp() - j.claimed_at) as running_for,
  date_trunc('second', clock_timestamp() - coalesce(j.heartbeat_at, j.claimed_at)) as silent_for,
  k.stale_ttl,
  (select t.name from mdm.aa_tenant t where t.id = j.tenant_id) as tenant_name
from mdm.aa_job j
join mdm.aa_job_kind k on k.job_kind = j.job_kind
where mdm.require_isolation()
  and j.id = any (array(select f.id from mdm.find_jobs('running') f (id)))
order by j.claimed_at;

comment on view mdm.v_job_running is 'Running jobs, longest-running first.';
comment on column mdm.v_job_running.id is 'Job ID.';
comment on column mdm.v_job_running.job_kind is 'Job kind.';
comment on column mdm.v_job_running.tenant_id is 'Tenant, or NULL if the job has none.';
comment on column mdm.v_job_running.attempts is 'Number of the current attempt.';
comment on column mdm.v_job_running.claimed_by is 'Worker, <host>/<pid>/<uuid>.';
comment on column mdm.v_job_running.running_for is 'Time since the claim.';
comment on column mdm.v_job_running.silent_for is 'Time since the last heartbeat.';
comment on column mdm.v_job_running.stale_ttl is
  'The job is recovered when silent_for exceeds this, or sooner if its runner is gone.';
comment on column mdm.v_job_running.tenant_name is 'Name of the tenant.';
