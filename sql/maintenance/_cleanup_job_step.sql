-- Calls mdm.cleanup_step once, and returns true if nothing is left.
-- This is the step function of the engine's own kind cleanup_jobs, which lets maintenance run as a job.
create or replace function mdm._cleanup_job_step(p_job mdm.aa_job)
returns boolean
language sql
as $$
  select not mdm.cleanup_step();
$$;
