-- Deletes locked jobs and everything that belongs to them. The caller writes the audit.
create or replace function mdm._erase_jobs(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_waiting bigint[];
  v_undone bigint[] := array(select j.id from mdm.aa_job j where j.id = any (p_job_ids) and j.status <> 'done');
begin
  if v_undone <> '{}' then
    perform mdm._abandon_work(v_undone);
    -- it may have been their turn to run next
    v_waiting := array(
      select j.id
      from mdm.aa_job j
      where j.id = any (v_undone)
        and j.completed_at is null
        and (j.lock_key is not null or j.due_at is not null));
    if v_waiting <> '{}' then
      perform mdm._wake_waiting(v_waiting, false, v_waiting);
    end if;
  end if;

  delete from mdm.aa_job_step s where s.job_id = any (p_job_ids);
  delete from mdm.aa_job_batch b where b.job_id = any (p_job_ids);
  delete from mdm.aa_job_batch_closed b where b.job_id = any (p_job_ids);
  delete from mdm.aa_job j where j.id = any (p_job_ids);
end
$$;

comment on function mdm._erase_jobs(bigint[]) is
  'Deletes jobs with their steps and batches, after calling the cleanup functions of their kinds. Private.';
