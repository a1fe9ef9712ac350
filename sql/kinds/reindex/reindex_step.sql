-- Runs one chunk of a reindex without a runner. If another transaction blocks it, the job is released for a short time.
create or replace function mdm.reindex_step(p_job mdm.aa_job)
returns boolean
language plpgsql
as $$
declare
  v_chunk record;
begin
  select c.is_last, c.blocked_by
  into v_chunk
  from mdm.reindex_chunk(p_job.id, p_job.lease_no) c;
  if v_chunk.blocked_by is not null then
    perform mdm.release_job(p_job.id, p_job.lease_no, interval '15 seconds',
      'reindex waits for ' || v_chunk.blocked_by);
  end if;
  return v_chunk.is_last;
end
$$;

comment on function mdm.reindex_step(mdm.aa_job) is
  'Step function of reindex. Rebuilds one chunk and returns true after the last. Releases the job for 15 seconds if it '
  'is blocked.';
