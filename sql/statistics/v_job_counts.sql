-- Exact job counts by kind and state. Each count reads a partial index.
create or replace view mdm.v_job_counts with (security_barrier = true) as
select k.job_kind,
  mdm.count_jobs(k.job_kind, 'due', null) as due,
  mdm.count_jobs(k.job_kind, 'later', null) as later,
  mdm.count_jobs(k.job_kind, 'running', null) as running,
  mdm.count_jobs(k.job_kind, 'done', null) as done,
  mdm.count_jobs(k.job_kind, 'failed', null) as failed,
  mdm.count_jobs(k.job_kind, 'dlq', null) as dlq,
  case
    when not k.enabled then 'disabled'
    when k.paused_until > clock_timestamp() then 'paused'
    else 'open'
  end as state,
  mdm.count_jobs(k.job_kind, 'waiting', null) as waiting
from mdm.aa_job_kind k
where mdm.require_isolation()
order by k.job_kind;

comment on view mdm.v_job_counts is 'Exact job counts by kind and state.';
comment on column mdm.v_job_counts.job_kind is 'Job kind.';
comment on column mdm.v_job_counts.due is 'Pending and due now.';
comment on column mdm.v_job_counts.later is 'Pending but not yet due: retries, delayed jobs, and those that wait.';
comment on column mdm.v_job_counts.running is 'Claimed by a worker.';
comment on column mdm.v_job_counts.done is 'Done and not yet purged.';
comment on column mdm.v_job_counts.failed is 'Cancelled jobs.';
comment on column mdm.v_job_counts.dlq is 'Dead jobs; see mdm.v_job_dlq.';
comment on column mdm.v_job_counts.state is
  'open, paused (jobs are not claimed) or disabled (jobs cannot be enqueued).';
comment on column mdm.v_job_counts.waiting is 'Due jobs that are blocked by a lock key or concurrency limit.';
