-- Running jobs that are overdue for recovery, with the sessions that block it: recovery skips locked rows.
--
-- Some hosts refuse a major upgrade while a view depends on pg_stat_activity, so our views call the function behind it.
-- They call it in a select list: in FROM, a dump would list all of its columns, which differ between versions.
create or replace view mdm.v_job_stale with (security_barrier = true) as
select r.id, r.job_kind, r.tenant_id, r.claimed_by, r.silent_for, r.stale_ttl,
  h.pid as held_by_pid,
  case when h.is_prepared then 'prepared transaction' else (a.session).state end as held_state,
  date_trunc('second', clock_timestamp() - (a.session).xact_start) as held_for,
  r.tenant_name
from mdm.v_job_running r
join mdm.aa_job j on j.id = r.id
left join lateral (
  select f.pid, f.pid is null as is_prepared
  from (
    select mdm.find_holders(j.xmax)
    union
    -- try_finish_job locks the row in a subtransaction that has ended, so it leaves this lock as a sign.
    select (l.held).pid
    from (select pg_catalog.pg_lock_status() as held) l
    where (l.held).locktype = 'advisory'
      and (l.held).database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
      and (l.held).classid = 1835298150
      and (l.held).objid = pg_catalog.hashint8(j.id)::oid
      and (l.held).objsubid = 2) f (pid)) h on true
-- Without the limit, the planner expects 100 sessions for each holder, and the estimated cost triggers JIT.
left join lateral (select pg_catalog.pg_stat_get_activity(h.pid) as session where h.pid is not null limit 1) a on true
where mdm.require_isolation()
  and r.silent_for > r.stale_ttl
order by r.silent_for desc;

comment on view mdm.v_job_stale is
  'Running jobs whose heartbeat is older than stale_ttl, with one row for each session whose lock blocks recovery. End '
  'such a session with pg_terminate_backend(held_by_pid).';
comment on column mdm.v_job_stale.id is 'Job ID.';
comment on column mdm.v_job_stale.job_kind is 'Job kind.';
comment on column mdm.v_job_stale.tenant_id is 'Tenant, or NULL if the job has none.';
comment on column mdm.v_job_stale.claimed_by is 'The unresponsive worker.';
comment on column mdm.v_job_stale.silent_for is 'Time since the last heartbeat.';
comment on column mdm.v_job_stale.stale_ttl is 'Longest time without a heartbeat that the kind allows.';
comment on column mdm.v_job_stale.held_by_pid is
  'Backend that locks the job''s row. If this and held_state are NULL, the next recovery will pick the job up.';
comment on column mdm.v_job_stale.held_state is
  'State of that backend, such as "idle in transaction", or "prepared transaction", which has no backend.';
comment on column mdm.v_job_stale.held_for is 'How long its transaction has been open.';
comment on column mdm.v_job_stale.tenant_name is 'Name of the tenant.';
