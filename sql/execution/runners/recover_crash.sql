-- A supervisor calls this when one of its worker processes has crashed. Unlike the loss of a machine, a crash is likely
-- to repeat when the job runs again. So the job that is to blame waits for its backoff, as after any other failure.
create or replace function mdm.recover_crash(p_worker_id text)
returns table (job_id bigint, job_kind text, outcome text, is_blamed boolean)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  for job_id, job_kind, outcome in select r.job_id, r.job_kind, r.outcome from mdm.recover_runner(p_worker_id) r loop
    is_blamed := mdm._back_off_if_blamed(job_id);
    return next;
  end loop;
end
$$;

comment on function mdm.recover_crash(text) is
  'Like recover_runner, for a process that has just crashed. A job that was alone in that process is blamed: it waits '
  'for its backoff, and runs in isolation from then on. A Celery task waits one second instead, or a base_delay that '
  'an operator has set. Raises MJ005 if p_worker_id is NULL.';
