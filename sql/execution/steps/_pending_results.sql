-- A handler that finishes its job in its own transaction may return the result afterwards. From that commit until the
-- return, the job has a row in aa_job_pending_result, and waits take it for running. expect_result adds the row, and
-- extend_jobs keeps it alive. It ends in save_late_outcomes, or in recovery. Writes aa_job_pending_result and
-- aa_job_step.

-- Stops expecting the results of these jobs, and lets their parents go on. The caller has locked the jobs against a
-- purge. A job with a reason in p_losses gets that as its result error.
create or replace function mdm._end_pending_results(p_job_ids bigint[], p_losses text[])
returns void
language plpgsql
as $$
declare
  v_ended_ids bigint[];
begin
  with ended as (
    delete from mdm.aa_job_pending_result p where p.job_id = any (p_job_ids) returning p.job_id),
  lost as (
    insert into mdm.aa_job_step (job_id, name, value)
    select g.id, 'jobrunner.lost_result', to_jsonb(g.loss)
    from unnest(p_job_ids, p_losses) g (id, loss)
    where g.loss is not null and g.id in (select e.job_id from ended e)
    on conflict do nothing)
  select array_agg(e.job_id) into v_ended_ids from ended e;
  if v_ended_ids is not null then
    perform mdm._note_ends(v_ended_ids);
  end if;
end
$$;

-- Gives up the pending results that have had no heartbeat for their kind's stale_ttl, and those of p_runner_ids that
-- have had none for p_silence. Skips locked rows, which a live runner may be writing.
create or replace function mdm._recover_pending_results(p_runner_ids text[], p_silence interval)
returns void
language plpgsql
as $$
declare
  c_loss constant text := 'its runner vanished after the job had finished, and before the handler returned';
  c_now constant timestamptz := clock_timestamp();
  v_ids bigint[];
begin
  v_ids := array(
    select p.job_id
    from mdm.aa_job_pending_result p
    where (
      select true
      from mdm.aa_job j
      where j.id = p.job_id
        and p.heartbeat_at < c_now - case
          when j.claimed_by = any (p_runner_ids) then p_silence
          else (select k.stale_ttl from mdm.aa_job_kind k where k.job_kind = j.job_kind)
        end
      for key share skip locked)
    order by p.job_id
    for update of p skip locked);
  if v_ids <> '{}' then
    perform mdm._end_pending_results(v_ids, array_fill(c_loss, array[cardinality(v_ids)]));
  end if;
end
$$;
