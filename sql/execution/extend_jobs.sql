-- Records a heartbeat for running jobs, so that recovery does not take them from their worker. It skips rows that
-- another session has locked, for example to finish or release the job. Such a job counts as alive if the row version
-- that this call sees still has the lease. Rows are locked in id order, as in finish_jobs, so that the two functions
-- cannot deadlock. The heartbeat of a done job goes to its pending result, if it has one.
--
-- The function sets its own lock timeout. That saves the worker a separate SET, so a heartbeat is one round trip even
-- when handlers saturate the CPU. Nested loops are off because they take quadratic time on the arrays.
create or replace function mdm.extend_jobs(p_job_ids bigint[], p_lease_nos bigint[])
returns table (job_id bigint, alive boolean)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_nestloop = off
set plan_cache_mode = force_generic_plan
set lock_timeout = '5s'
set jit = off
as $$
#variable_conflict use_column
begin
  perform mdm.require_isolation();
  if cardinality(p_job_ids) <> cardinality(p_lease_nos) then
    raise exception using errcode = 'MJ005',
      message = format('%s job ids but %s lease numbers', cardinality(p_job_ids), cardinality(p_lease_nos)),
      hint = 'Pass one lease number for each job id.';
  end if;

  begin
    with locked as materialized (
      select j.id, j.status, j.lease_no
      from mdm.aa_job j
      where j.id = any (p_job_ids)
      order by j.id
      for no key update skip locked),
    pending as (
      update mdm.aa_job_pending_result p
      set heartbeat_at = clock_timestamp()
      where p.job_id = any (array(
        select r.job_id
        from mdm.aa_job_pending_result r
        where r.job_id = any (array(
          select l.id
          from locked l
          join unnest(p_job_ids, p_lease_nos) as g (id, lease_no) on g.id = l.id and g.lease_no = l.lease_no
          where l.status = 'done'))
        for no key update skip locked)))
    update mdm.aa_job j
    set heartbeat_at = clock_timestamp()
    where j.id = any (array(
      select l.id
      from locked l
      join unnest(p_job_ids, p_lease_nos) as g (id, lease_no) on g.id = l.id and g.lease_no = l.lease_no
      where l.status = 'running'));
  exception
    when lock_not_available or transaction_rollback or insufficient_resources or operator_intervention
      or read_only_sql_transaction then
      raise;
    when others then
      -- A trigger or constraint has rejected the update of a row. Extend the jobs one by one, so that only the rejected
      -- job misses its heartbeat and is left to recovery.
      if cardinality(p_job_ids) = 1 then
        raise warning 'job % gets no heartbeat: %', p_job_ids[1], sqlerrm using errcode = sqlstate;
      else
        for i in 1 .. cardinality(p_job_ids) loop
          perform mdm.extend_jobs(p_job_ids[i:i], p_lease_nos[i:i]);
        end loop;
      end if;
  end;

  return query
    select g.id,
      coalesce((
        select j.status = 'running' and j.lease_no = g.lease_no
        from mdm.aa_job j
        where j.id = g.id), false)
    from unnest(p_job_ids, p_lease_nos) with ordinality as g (id, lease_no, place)
    order by g.place;
end
$$;

comment on function mdm.extend_jobs(bigint[], bigint[]) is
  'Sends a heartbeat for running jobs. Call it at least three times per stale_ttl. Returns one row per job; alive = '
  'false means that the lease is lost and the handler must stop. A row that refuses the update causes only a warning. '
  'Raises 55P03 if the table is locked for more than 5 seconds, MJ005 if the arrays differ in length.';
