-- Removes maintenance from pg_cron. Runners continue to do it.
create or replace function mdm.unschedule_cleanup()
returns int
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
declare
  v_count int;
begin
  perform mdm._check_cron();
  execute 'select count(cron.unschedule(j.jobid)) from cron.job j '
    'where j.username = current_user and j.jobname = any ($1)'
  into v_count
  using array(select e.job_name from mdm._cron_entries() e);
  return v_count;
end
$$;

comment on function mdm.unschedule_cleanup() is
  'Removes the calling role''s pg_cron jobs that schedule_cleanup created, and returns the count. Errors: MJ007 as '
  'for schedule_cleanup.';
