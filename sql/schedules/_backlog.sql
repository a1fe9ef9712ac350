-- Distinguishes a backlog of due schedules from downtime. In a backlog, workers are running, but more schedules are due
-- than one call of run_schedules can fire. Both make a schedule late, but only downtime counts as missing runs, which
-- the schedule's setting "missed" may then skip.
--
-- Writes aa_job_schedule_backlog, and never waits for a row. A login that is bound to some tenants fires only their
-- schedules. So each such set of tenants (a "binding") has its own backlog.

-- Returns the backlogs that workers are busy with.
-- A backlog that nobody has worked on for two minutes has turned into downtime. The limit is that long because pg_cron
-- calls only once a minute. The planner inlines this function.
create or replace function mdm._schedule_backlogs(p_now timestamptz)
returns setof mdm.aa_job_schedule_backlog
language sql
stable
parallel safe
as $$
  select b.*
  from mdm.aa_job_schedule_backlog b
  where b.seen_at between p_now - interval '2 minutes' and p_now + interval '1 minute';
$$;

-- Returns when a due schedule would have been fired, if workers had not been busy with others.
create or replace function mdm._time_without_backlog(p_schedule mdm.aa_job_schedule, p_now timestamptz)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select least(p_now, min(greatest(b.began_at, p_schedule.due_at, p_schedule.next_at)))
    from mdm._schedule_backlogs(p_now) b
    where b.tenant_ids is null
      or p_schedule.tenant_id = any (b.tenant_ids));
end
$$;

-- Deletes the backlog of the caller's binding, and any backlogs that workers have abandoned. It reads only rows whose
-- seen_at is p_since or later.
create or replace function mdm._delete_schedule_backlog(p_since timestamptz)
returns void
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
begin
  delete from mdm.aa_job_schedule_backlog d
  where d.seen_at >= p_since
    and d.id = any (array(
      select b.id
      from mdm.aa_job_schedule_backlog b
      where b.seen_at >= p_since
        and (b.tenant_ids is not distinct from c_tenant_ids
          or b.id not in (select l.id from mdm._schedule_backlogs(c_now) l))
      for update skip locked));
end
$$;

-- Records that the call of run_schedules that began at p_now has left due schedules to the next call.
create or replace function mdm._record_schedule_backlog(p_now timestamptz)
returns void
language plpgsql
as $$
declare
  c_refresh constant interval := interval '10 seconds';
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
  v_began_at timestamptz;
  v_seen_at timestamptz;
begin
  select least(min(b.began_at), p_now), max(b.seen_at)
  into v_began_at, v_seen_at
  from mdm._schedule_backlogs(p_now) b
  where b.tenant_ids is not distinct from c_tenant_ids;
  if v_seen_at > p_now - c_refresh then
    return;
  end if;
  perform mdm._delete_schedule_backlog('-infinity');
  insert into mdm.aa_job_schedule_backlog (seen_at, began_at, tenant_ids) values (p_now, v_began_at, c_tenant_ids);
end
$$;
