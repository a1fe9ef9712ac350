-- Empties the queue between tests. It is granted to no role and runs with its caller's privileges, so that only the
-- installer can use it, even in a copy without privileges. Writes aa_job_signal, aa_job_schedule, aa_job_cool_down,
-- and what _delete_jobs writes.
create or replace function mdm.clear_jobs()
returns bigint
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
declare
  c_job_ids constant bigint[] := array(select j.id from mdm.aa_job j order by j.id for update);
begin
  perform mdm._delete_jobs(c_job_ids, 'cleared by a test', null);
  delete from mdm.aa_job_signal s where true;  -- some hosts refuse a DELETE without WHERE
  delete from mdm.aa_job_schedule s where s.from_app;
  delete from mdm.aa_job_cool_down c where true;
  return cardinality(c_job_ids);
end
$$;

comment on function mdm.clear_jobs() is
  'Deletes every job, signal and cool-down, and the schedules from mdm.set_app_schedule, for tests that commit. '
  'Returns the number of jobs. Kinds and other schedules stay. '
  'Only the login that installed or loaded the schema may call it. Jobs that are not done are audited as '
  'job_discard. Errors: MJ007 a kind''s cleanup function is unusable.';
