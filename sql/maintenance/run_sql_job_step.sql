-- Runs one transaction of a SQL job. The last step also finishes the job, so its work and the completion commit
-- together.
create or replace function mdm.run_sql_job_step(p_job_id bigint, p_lease_no bigint)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job;
  v_function text;
  v_done boolean;
begin
  perform mdm.require_isolation();
  perform mdm.check_lease(p_job_id, p_lease_no);
  -- Steps are short, so one heartbeat at the start of each is enough.
  perform mdm.extend_jobs(array[p_job_id], array[p_lease_no]);
  select j.* into v_job from mdm.aa_job j where j.id = p_job_id;
  select k.step_function into v_function from mdm.aa_job_kind k where k.job_kind = v_job.job_kind;
  if v_function is null then
    raise exception using errcode = 'MJ005', message = format('jobs of kind %s need a runner', v_job.job_kind),
      hint = 'Start a runner: jobrunner --kinds ' || v_job.job_kind;
  end if;

  execute format('select %s($1)', mdm._find_hook(v_function, 'mdm.aa_job', 'boolean')) into v_done using v_job;
  if v_done then
    perform mdm.finish_job(p_job_id, p_lease_no);
  end if;
  -- The step may also have released the job.
  return not exists (
    select
    from mdm.aa_job j
    where j.id = p_job_id
      and j.lease_no = p_lease_no
      and j.claimed_at is not null
      and j.completed_at is null);
end
$$;

comment on function mdm.run_sql_job_step(bigint, bigint) is
  'Runs the next step of a claimed job whose kind has a step_function, in the caller''s transaction. Returns true '
  'once the job is finished or released. Called by mdm.run_sql_jobs. Errors: MJ001 lease lost; MJ005 the kind has no '
  'step_function; MJ007 unusable step_function.';
