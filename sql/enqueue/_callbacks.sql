-- Batch callbacks.

-- Makes a replayed callback wait for its batch again, so that it sees the members that were repaired meanwhile.
create or replace function mdm._reopen_batch(p_job_id bigint)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  with closed as (
    delete from mdm.aa_job_batch_closed c
    where c.job_id = p_job_id
    returning c.job_id, c.member_ids)
  insert into mdm.aa_job_batch (job_id, member_ids, waits_for)
  select c.job_id, c.member_ids, c.member_ids[1]
  from closed c;
  if found then
    update mdm.aa_job j
    set available_at = '9999-12-30 00:00:00+00' -- as in enqueue_batch
    where j.id = p_job_id;
    perform mdm._notify('schedules');
  end if;
end
$$;

comment on function mdm._reopen_batch(bigint) is
  'Reopens the batch of a locked callback, if it closed with dead or cancelled members. Private.';
