-- A job "hands over" when it continues in a job that already exists, its "target". The two remain separate workflows,
-- each with its own signals and cancellation. Only parents and batches follow a handover: see _job_to_follow. Writes
-- aa_job_handover.

-- Records that a locked job has continued in an existing job.
-- A handover is recorded only if a later wait can still name the job. A target that has ended is locked, so that no
-- purge deletes its result before the handover has committed. A running target is not locked, because it may be handing
-- over to this job at the same moment.
create or replace function mdm._record_handover(p_job_id bigint, p_target_id bigint)
returns void
language plpgsql
as $$
begin
  perform from mdm.aa_job j where j.id = p_target_id and (j.completed_at = j.completed_at) is true for key share;
  insert into mdm.aa_job_handover (job_id, target_id)
  select j.id, p_target_id from mdm._joinable_job(p_job_id) j
  on conflict (job_id) do update
  set (target_id, outcome, ended_at) = (excluded.target_id, null, null);
end
$$;

-- Updates the handovers whose targets are these locked jobs, which are about to be deleted.
-- A handover is pointed at the job that has taken its target's place, or else gets a copy of the target's outcome. A
-- target may have ended long before the handover, and is then purged before the job that handed over. Keeping the
-- target instead would also keep its idempotency key taken, for as long as jobs hand over to it.
create or replace function mdm._save_handover_outcomes(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  if not exists (select from mdm.aa_job_handover h where h.target_id = any (p_job_ids)) then
    return;
  end if;
  loop
    update mdm.aa_job_handover h
    set (target_id, outcome, ended_at) = (
      select f.id, s.outcome, s.ended_at
      from mdm._job_to_follow(h.target_id) f
      left join lateral mdm._outcome_of_deleted_target(f.id) s on true)
    where h.target_id = any (p_job_ids)
      and (select true from mdm._job_to_follow(h.target_id));
    exit when not found;
  end loop;
  update mdm.aa_job_handover h
  set (outcome, ended_at) = (
    select mdm._with_result(e.outcome, e.result), j.completed_at
    from mdm.aa_job j
    cross join lateral mdm._ending_of_job(j.id) e
    where j.id = h.target_id and (j.completed_at = j.completed_at) is true)
  where h.target_id = any (p_job_ids);
end
$$;
