-- Batch callbacks. A callback is a pending job with a row in aa_job_batch, which close_batches deletes when the members
-- have finished. Adding or deleting that row requires the lock on the callback.

-- close_batches first watches the newest member, which is likely to finish last.
create or replace function mdm._open_batch(p_job_id bigint, p_member_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  update mdm.aa_job j
  set available_at = mdm._callback_time()
  where j.id = p_job_id;
  insert into mdm.aa_job_batch (job_id, member_ids, waits_for)
  values (p_job_id, p_member_ids, (select max(m.id) from unnest(p_member_ids) m (id)));
  perform mdm._notify_schedules();
end
$$;

comment on function mdm._open_batch(bigint, bigint[]) is
  'Makes a new or locked job wait for the members of a batch. Private.';

-- Makes a replayed callback wait for its batch again, so that it sees the members that were repaired meanwhile.
create or replace function mdm._reopen_batch(p_job_id bigint)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_member_ids bigint[];
begin
  delete from mdm.aa_job_batch_closed c
  where c.job_id = p_job_id
  returning c.member_ids into v_member_ids;
  if found then
    perform mdm._open_batch(p_job_id, v_member_ids);
  end if;
end
$$;

comment on function mdm._reopen_batch(bigint) is
  'Reopens the batch of a locked callback, if it closed with dead or cancelled members. Private.';
