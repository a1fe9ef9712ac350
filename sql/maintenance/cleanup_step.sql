-- One round of every maintenance task. A task that fails raises a warning and does not stop the others. If another
-- session holds the maintenance lock, there is nothing to do.
create or replace function mdm.cleanup_step(p_limit int default 500)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  -- Deleting a row of a log, or reading a wait, costs much less than deleting a job.
  c_log_rows_per_job constant int := 10;
  c_cleanup_batch constant int := 500;  -- a cleanup function is not told p_limit
  c_tables constant int := 7;  -- the place of the tables that have a retention
  v_limit int := coalesce(p_limit, 500);
  v_locked boolean;
  v_since timestamptz;
  v_part record;
  v_count int;
  v_minutes_left int := 0;  -- past minutes whose statistics a later round must record
  v_more boolean := false;
begin
  perform mdm.require_isolation();
  perform mdm._check_limit(p_limit);
  v_locked := mdm._try_lock_maintenance();
  if not v_locked then
    return false;
  end if;
  v_since := mdm._begin_scan('retention', interval '1 hour');
  for v_part in
    select p.place, p.name, p.cleanup_function
    from (
      values (1, 'recover', null), (1, 'wake', null), (1, 'expire', null), (2, 'waits', null), (2, 'minutes', null),
        (3, 'purge', null), (3, 'buckets', null), (3, 'values', null), (3, 'signals', null), (3, 'scans', null),
        (3, 'server', null), (5, 'invariants', null), (6, 'schedules', null),
        (8, 'cool-downs', null)  -- last, because it locks kinds
      union all
      select c_tables, r.table_name, null
      from mdm.aa_job_retention r
      where r.retention is not null
      union all
      select 4, k.job_kind, k.cleanup_function
      from mdm.aa_job_kind k
      where k.cleanup_function is not null) p (place, name, cleanup_function)
    order by p.place, p.name
  loop
    begin
      if v_part.cleanup_function is not null then
        execute format('select %s(null::bigint[])', mdm._find_hook(v_part.cleanup_function, 'bigint[]', 'int'))
        into v_count;
        v_more := v_more or (v_count >= c_cleanup_batch) is true;
      elsif v_part.place = c_tables then
        v_count := mdm._purge_table(v_part.name, c_log_rows_per_job * v_limit);
      elsif v_part.name = 'server' then
        perform mdm._record_server();
        v_count := 0;
      elsif v_part.name = 'minutes' then
        v_minutes_left := mdm._record_statistics();
        v_count := case when v_minutes_left > 0 then v_limit end;
      else
        v_count := case v_part.name
          when 'recover' then (select count(*) from mdm.recover_stale_jobs(v_limit))
          when 'expire' then (select v_limit from mdm.expire_jobs(v_limit) e where e.has_more)
          -- While the statistics are behind, the jobs that they have yet to count must stay.
          when 'purge' then mdm._purge_jobs(v_limit, v_since,
            case when v_minutes_left > 0 then mdm._statistics_recorded_until() else 'infinity' end)
          when 'wake' then mdm._sweep(null, '{}', null, p_is_whole => false)
          when 'buckets' then mdm._drop_full_buckets(c_log_rows_per_job * v_limit)
          when 'scans' then mdm._drop_wake_up_scans(c_log_rows_per_job * v_limit)
          when 'cool-downs' then mdm._drop_cool_downs(c_log_rows_per_job * v_limit)
          when 'values' then mdm._purge_values(c_log_rows_per_job * v_limit, v_since)
          when 'signals' then mdm._purge_signals(c_log_rows_per_job * v_limit, v_since)
          when 'waits' then mdm._maintain_waits(c_log_rows_per_job * v_limit)
          -- A schedule that is catching up gets one job per call, so ask for another round.
          when 'schedules'
            then (select v_limit from mdm.run_schedules() s where s.jobs > 0 and s.next_at <= clock_timestamp())
          else mdm.watch_invariants()
        end;
      end if;
      v_more := v_more or (coalesce(v_count, 0) >= v_limit and v_part.name <> 'invariants');
    exception
      when others then
        raise warning 'cleanup: % failed: %', v_part.name, sqlerrm using errcode = sqlstate;
        perform mdm._forget_scan('retention');
    end;
  end loop;
  if not v_more then
    perform mdm._end_scan('retention', statement_timestamp());
  end if;
  return v_more;
end
$$;

comment on function mdm.cleanup_step(int) is
  'Runs one round of maintenance: recovery, expiry, waits, batches, statistics, retention, the kinds'' cleanup '
  'functions, invariant checks and due schedules. Recovers and deletes at most p_limit (1 to 10,000) jobs. Returns '
  'true if more is left. A part that fails raises a warning, and the others continue. Does nothing while another '
  'session is doing maintenance. Errors: MJ005 invalid limit.';
