-- The joins apply the reader's tenants, because the table of waits has no policy. Only the jobs of kinds that redact
-- pay for masking. The union is a subquery, because the planner would flatten it at the top, and lose the barrier.
create or replace view mdm.v_job_wait with (security_barrier) as
select u.*
from (
  select w.job_id, w.name, w.until, w.state, w.size, w.opened_at, w.deadline, w.closed_at
  from mdm.aa_job_wait w
  join mdm.aa_job j on j.id = w.job_id
  where mdm.require_isolation()
    and w.wait_no > 0
    and j.job_kind <> all (array(select k.job_kind from mdm.aa_job_kind k where k.redact <> '{}'))
  union all
  select o.job_id, n.name, w.until, w.state, w.size, w.opened_at, w.deadline, w.closed_at
  from (
    select distinct a.job_id
    from mdm.aa_job_wait a
    join mdm.aa_job j on j.id = a.job_id
    where a.wait_no > 0
      and (j.job_kind = any (array(select k.job_kind from mdm.aa_job_kind k where k.redact <> '{}'))) is true) o
  cross join lateral mdm.show_wait_names(o.job_id) n
  cross join lateral (
    select a.* from mdm.aa_job_wait a where (a.job_id, a.wait_no) = (o.job_id, n.wait_no) offset 0) w
  where mdm.require_isolation()) u;

comment on view mdm.v_job_wait is 'The waits and sleeps of workflows, without their results. Filter it by job_id.';
comment on column mdm.v_job_wait.job_id is 'The job that waits.';
comment on column mdm.v_job_wait.name is 'The name that the handler gave the wait, without redacted values.';
comment on column mdm.v_job_wait.until is 'What ends it: all its items, the first, or all or the first failure.';
comment on column mdm.v_job_wait.state is
  'open, closed, or reset by a cancellation or replay. After its deadline, it stays open until a runner closes it.';
comment on column mdm.v_job_wait.size is 'The number of its jobs, signals and times.';
comment on column mdm.v_job_wait.opened_at is 'When it began.';
comment on column mdm.v_job_wait.deadline is 'The end of its timeout or sleep, if it has one.';
comment on column mdm.v_job_wait.closed_at is 'When it ended.';
