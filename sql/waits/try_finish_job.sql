-- Lets ctx.finish complete a job in one round trip. Without this function it must first send a savepoint, which proves
-- that a transaction is open, and keeps the application's writes if the completion is rejected.
--
-- Here the exception block keeps the writes, and a transaction ID is the proof: in autocommit mode, a statement begins
-- without one. A transaction that has none gets one, so that a second call finds it unless the first has committed.
--
-- The function runs with its caller's privileges, so everybody may call it. A login may have been granted only
-- finish_job, and needs the other functions only for a job that uses them. It is in this folder because it
-- calls continue_job.
create or replace function mdm.try_finish_job(p_job_id bigint, p_lease_no bigint, p_options jsonb default null)
returns text
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
begin
  if pg_current_xact_id_if_assigned() is null then
    perform pg_current_xact_id();
    return 'unwritten';
  end if;

  begin
    if p_options ->> 'successor' is not null then
      perform mdm.continue_job(p_job_id, p_lease_no, (p_options ->> 'successor')::jsonb);
    end if;
    if p_options -> 'expects_result' = 'true' then
      perform mdm.expect_result(p_job_id, p_lease_no);
    end if;
    if p_options -> 'steps' <> '{}' then
      perform mdm.save_step(p_job_id, p_lease_no, s.key, s.value::jsonb)
      from jsonb_each_text(p_options -> 'steps') s;
    end if;
    perform mdm.finish_job(p_job_id, p_lease_no);
  exception
    -- A second try would find the lease lost again, wait for the lock again, or hide a conflict.
    when sqlstate 'MJ001' or lock_not_available or serialization_failure or deadlock_detected then
      raise;
    when others then
      return 'rejected';
  end;
  -- pg_locks no longer lists the block's transaction ID, which locks the job. This lock shows v_job_stale the session
  -- instead, and blocks nobody.
  perform pg_try_advisory_xact_lock_shared(1835298150, hashint8(p_job_id));  -- mdmf in ASCII
  return 'done';
end
$$;

comment on function mdm.try_finish_job(bigint, bigint, jsonb) is
  'Calls finish_job and returns done. Before that, it acts on the options successor, expects_result and steps. It '
  'changes nothing and returns unwritten if the transaction has no ID yet, or rejected after an error that is no '
  'conflict or lock timeout. Raises MJ001 if the lease is lost.';
