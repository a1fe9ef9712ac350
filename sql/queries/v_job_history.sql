-- A job's audit rows, followed by its current state. Filter by job_id: the audit log is searched separately for each
-- job.
create or replace view mdm.v_job_history with (security_barrier = true) as
select h.job_id, date_trunc('second', h.at) as at, h.event, h.actor, h.session_role, h.detail
from (
  select j.id as job_id, a.occurred_at as at, a.action::text as event, p.name as actor, a.session_role,
    nullif(a.payload - 'job_kind', '{}')::text as detail, 1 as place
  from mdm.aa_job j
  cross join lateral mdm.find_entries(j.id) a
  left join mdm.aa_principal p on p.id = a.actor_principal_id
  union all
  select j.id,
    coalesce(j.completed_at, j.heartbeat_at, j.claimed_at, j.due_at,
      (select w.opened_at from mdm.aa_job_wait w where w.job_id = j.id and w.state = 'open'), j.available_at),
    'is ' || j.status, null, null,
    concat_ws(', ',
      format('attempt %s of %s', j.attempts, j.max_attempts),
      'worker ' || j.claimed_by,
      nullif(j.recoveries, 0) || ' recoveries',
      nullif(j.releases, 0) || ' releases',
      j.last_error), 2
  from mdm.aa_job j) h
where mdm.require_isolation()
order by h.job_id, h.place, h.at;

comment on view mdm.v_job_history is
  'A job''s audit rows in order, followed by its current state. Always filter by job_id. For a discarded or purged '
  'job, query the audit log instead.';
comment on column mdm.v_job_history.job_id is 'Job ID.';
comment on column mdm.v_job_history.at is
  'Time of the event, to the second. For the current state: the completion time, last heartbeat or due time.';
comment on column mdm.v_job_history.event is 'The audit action, or "is <status>" for the current state.';
comment on column mdm.v_job_history.actor is 'Principal that the action was attributed to.';
comment on column mdm.v_job_history.session_role is 'Database login that performed the action.';
comment on column mdm.v_job_history.detail is 'Payload of the audit row, or counters and last_error.';
