-- Schedules maintenance with pg_cron. It runs as the caller, because pg_cron runs a job as the role that scheduled it.
-- The SQL is dynamic because the extension may be absent.
create or replace function mdm.schedule_cleanup()
returns table (job_name text, schedule text, command text)
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
declare
  v_entry record;
begin
  perform mdm._check_cron();
  for v_entry in
    select e.job_name, e.schedule, e.command
    from mdm._cron_entries() e
  loop
    execute 'select cron.schedule($1, $2, $3)' using v_entry.job_name, v_entry.schedule, v_entry.command;
    return query select v_entry.job_name, v_entry.schedule, v_entry.command;
  end loop;
end
$$;

comment on function mdm.schedule_cleanup() is
  'Sets up pg_cron jobs for the calling role: recovery, schedules, batches and enqueued cleanup_jobs jobs every '
  'minute, full maintenance every five minutes, and a daily trim of cron.job_run_details. Safe to repeat. Errors: '
  'MJ007 pg_cron is not installed in this database, or the role cannot log in or is not a member of mdm_admin.';
