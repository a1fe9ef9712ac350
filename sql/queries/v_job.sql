-- Facts about one job that clients would otherwise have to infer from special values. Unlike the result of a released
-- function, a view can gain columns. A grant on this view must be enough to read it, so it cannot call private
-- functions. It repeats three of base/_special_values.sql, and tests/sql/queries/test_v_job.py keeps them equal.
create or replace view mdm.v_job with (security_barrier) as
select j.id as job_id, j.job_kind, j.tenant_id, j.status, j.priority,
  exists (select from mdm.aa_job_wait w where w.job_id = j.id and w.state = 'open') as is_waiting,
  case
    when exists (select from mdm.aa_job_kind k where k.job_kind = j.job_kind and 'message' = any (k.redact))
      then j.payload ?& '{task,id,queue,message}'
    else false
  end as is_celery_task,  -- the expression of _is_celery_task
  j.available_at <> timestamptz '9999-12-31 00:00:00+00' as has_due_time,  -- the value of _waiting_time
  nullif(left(case
    when j.job_kind like 'django.%' then j.payload ->> 'django_task'
    when j.job_kind like 'celery:%' then j.payload ->> 'task'
  end, 300), '') as task,  -- the expression of _task_name
  j.claimed_at, j.completed_at,
  j.status = 'dlq' and (select true from mdm.aa_job_step s where s.job_id = j.id and s.name = 'jobrunner.needs_repair')
    is not null as needs_repair  -- the expression of _needs_repair
from mdm.aa_job j
where mdm.require_isolation();

comment on view mdm.v_job is 'Facts about each job, without its payload. Filter it by job_id.';
comment on column mdm.v_job.job_id is 'Job ID.';
comment on column mdm.v_job.job_kind is 'Job kind.';
comment on column mdm.v_job.tenant_id is 'The job''s tenant, if it has one.';
comment on column mdm.v_job.status is 'pending, running, done, dlq (dead) or failed (cancelled).';
comment on column mdm.v_job.priority is 'Lower values run first.';
comment on column mdm.v_job.is_waiting is
  'Whether it is a workflow with an open wait, or the callback of an open batch.';
comment on column mdm.v_job.is_celery_task is
  'Whether its payload is a Celery message. Celery then decides how often it is retried, not max_attempts.';
comment on column mdm.v_job.has_due_time is
  'False while it waits, and if it was cancelled during a wait: its available_at is then a placeholder.';
comment on column mdm.v_job.task is
  'The name of its Django or Celery task, if many tasks share its kind, such as django.default or celery:mail.';
comment on column mdm.v_job.claimed_at is 'When its current or last run began; NULL while it is pending.';
comment on column mdm.v_job.completed_at is 'When it ended; NULL while it is pending or running.';
comment on column mdm.v_job.needs_repair is 'Whether it is dead only because it has stopped for a repair.';
