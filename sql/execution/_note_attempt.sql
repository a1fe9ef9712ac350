-- Keeps the error of a failed attempt, since aa_job has only the last one.
create or replace function mdm._note_attempt(p_job mdm.aa_job, p_error text)
returns void
language plpgsql
as $$
declare
  c_kept constant int := 100;
begin
  insert into mdm.aa_job_step (job_id, name, value)
  values (p_job.id, 'attempt ' || p_job.lease_no, jsonb_build_object('attempt', p_job.attempts, 'error', p_error))
  on conflict do nothing;
  delete from mdm.aa_job_step s
  where s.job_id = p_job.id
    and s.name = any (array(
      select o.name
      from mdm.aa_job_step o
      where o.job_id = p_job.id
        and starts_with(o.name, 'attempt ')
      order by o.saved_at desc
      offset c_kept));
end
$$;

comment on function mdm._note_attempt(mdm.aa_job, text) is
  'Keeps the time and error of the last 100 failed attempts for mdm.get_job. Private.';
