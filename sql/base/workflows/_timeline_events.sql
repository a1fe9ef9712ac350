-- Events of a job's timeline that its audit rows cannot tell. Writes aa_job_step.

-- Saves an event for each of these locked jobs, with the matching element of p_details and the login that caused it.
-- The audit log files a recovery under the runner and a correction under the signal, and is not searched beyond a
-- job's end. An event with the same detail replaces the earlier one, so that repeated calls add no rows.
create or replace function mdm._save_events(p_job_ids bigint[], p_event text, p_details text[])
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_job_step (job_id, name, value, saved_at)
  select e.job_id, format('jobrunner.event %s %s', p_event, left(e.detail, 500)),
    jsonb_build_object(
      'event', p_event, 'detail', e.detail, 'actor', mdm._audited_login(session_user, mdm._with_person(null))),
    clock_timestamp()
  from unnest(p_job_ids, p_details) e (job_id, detail)
  on conflict (job_id, name) do update
  set (value, saved_at) = (excluded.value, excluded.saved_at);
end
$$;
