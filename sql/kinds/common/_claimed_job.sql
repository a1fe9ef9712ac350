-- The job that a handler works on. Whoever holds the lease of one kind gets nothing of another: neither its secrets nor its marks.
create or replace function mdm._claimed_job(p_job_id bigint, p_lease_no bigint, p_kinds text[])
returns mdm.aa_job
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job;
begin
  perform mdm.check_lease(p_job_id, p_lease_no);
  select j.*
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id;
  if v_job.job_kind <> all (p_kinds) then
    perform mdm._refuse('MJ005', format('job %s must be of kind %s', p_job_id, array_to_string(p_kinds, ' or ')),
      format('job_kind: %s', v_job.job_kind), format('Pass a claimed job of kind %s.', array_to_string(p_kinds, ' or ')));
  end if;
  return v_job;
end
$$;

comment on function mdm._claimed_job(bigint, bigint, text[]) is
  'Returns the job that holds this lease. Errors: MJ001 lease lost, MJ005 wrong job kind. Private.';
