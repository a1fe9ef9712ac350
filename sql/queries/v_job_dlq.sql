-- The dead letter queue, newest first.
create or replace view mdm.v_job_dlq with (security_barrier = true) as
select j.id, j.job_kind, j.tenant_id, j.attempts, j.max_attempts, j.completed_at, j.last_error,
  mdm._redact(j.payload, coalesce(k.redact, '{}'), 0) as payload,
  j.priority,
  -- Without a kind that redacts, only a workflow can have put a secret into the key.
  case when j.idempotency_key is not null and (k.redact <> '{}'
      or (select true from mdm.aa_job_wait_item i where i.child_id = j.id limit 1)
      or (select true from mdm.aa_job_continuation c where c.job_id = j.id)
      or (select true from mdm.aa_job_step s  -- as in _secret_keys, which the view's readers may not call
        where s.job_id = j.id and s.name > 'jobrunner.secret k' and s.name < 'jobrunner.secret l' limit 1))
    then mdm.show_key(j.id, j.idempotency_key) else j.idempotency_key end as idempotency_key,
  mdm._redact(j.context, coalesce(k.redact, '{}'), 0) as context,
  j.claimed_by, j.recoveries, j.created_at,
  (select t.name from mdm.aa_tenant t where t.id = j.tenant_id) as tenant_name,
  (select v.task from mdm.v_job v where v.job_id = j.id) as task
from mdm.aa_job j
left join mdm.aa_job_kind k on k.job_kind = j.job_kind
where mdm.require_isolation()
  and j.id = any (array(select f.id from mdm.find_jobs('dlq') f (id)))
order by j.completed_at desc, j.id desc;

comment on view mdm.v_job_dlq is
  'The dead letter queue, newest first. Retry a job with mdm.replay_job(id), or delete it with mdm.discard_job(id).';
comment on column mdm.v_job_dlq.id is 'Job ID.';
comment on column mdm.v_job_dlq.job_kind is 'Job kind.';
comment on column mdm.v_job_dlq.tenant_id is 'Tenant, or NULL if the job has none.';
comment on column mdm.v_job_dlq.attempts is 'Attempts made.';
comment on column mdm.v_job_dlq.max_attempts is 'Attempts allowed.';
comment on column mdm.v_job_dlq.completed_at is 'When the job entered the dead letter queue.';
comment on column mdm.v_job_dlq.last_error is 'Error of the last attempt.';
comment on column mdm.v_job_dlq.payload is 'Job arguments, redacted according to the kind''s redact setting.';
comment on column mdm.v_job_dlq.priority is 'Priority; lower values run first.';
comment on column mdm.v_job_dlq.idempotency_key is 'Idempotency key given at enqueue, without redacted values.';
comment on column mdm.v_job_dlq.context is 'Trace context of the producer.';
comment on column mdm.v_job_dlq.claimed_by is 'Worker of the last attempt.';
comment on column mdm.v_job_dlq.recoveries is 'Number of times the job was recovered from an unresponsive worker.';
comment on column mdm.v_job_dlq.created_at is 'When it was enqueued.';
comment on column mdm.v_job_dlq.tenant_name is 'Name of the tenant.';
comment on column mdm.v_job_dlq.task is 'Name of its Django or Celery task, if many tasks share its kind.';
