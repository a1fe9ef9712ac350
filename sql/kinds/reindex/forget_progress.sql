-- Makes a reindex start from the beginning when it is replayed or requested again.
create or replace function mdm.forget_progress(p_job_ids bigint[])
returns int
language sql
set enable_seqscan = off
set jit = off
as $$
  with gone as (
    delete from mdm.aa_job_step s
    where s.job_id = any (p_job_ids)
      and s.name in ('reindex', 'progress')
    returning s.job_id)
  select count(distinct g.job_id)::int from gone g;
$$;

comment on function mdm.forget_progress(bigint[]) is
  'Cleanup function of reindex: deletes the progress of these jobs and returns how many had one.';
