-- The step function of the engine's own kind, cleanup_jobs: one batch of every part of the upkeep.
create or replace function mdm._cleanup_job_step(p_job mdm.aa_job)
returns boolean
language sql
as $$
  select not mdm.cleanup_step();
$$;

comment on function mdm._cleanup_job_step(mdm.aa_job) is 'Step function of cleanup_jobs: one call of mdm.cleanup_step, true when nothing is left. Private.';
