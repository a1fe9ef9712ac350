-- Makes the callbacks of finished batches due, without waiting for locks. Runners call it every second while a batch is
-- open, so finishing a job involves no work for its batch.
create or replace function mdm.close_batches()
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_batch mdm.aa_job_batch;
  v_kind text;
  v_ended record;
  v_count int := 0;
begin
  for v_batch in
    select b.*
    from mdm.aa_job_batch b
    -- A subquery instead of a join, so that each job is read by primary key whatever the statistics say.
    where coalesce((select j.status::text from mdm.aa_job j where j.id = b.waits_for), '')
      not in ('pending', 'running')
  loop
    -- Skip a callback that another session has locked, or whose tenant this login cannot see.
    select c.job_kind into v_kind from mdm.aa_job c where c.id = v_batch.job_id for no key update skip locked;
    continue when not found;
    select
      jsonb_build_object(
        'done', count(*) filter (where j.status = 'done'),
        'dlq', count(*) filter (where j.status = 'dlq'),
        'failed', count(*) filter (where j.status = 'failed'),
        'deleted', cardinality(v_batch.member_ids) - count(*)) as counts,
      -- The newest unfinished member is likely to finish last.
      max(j.id) filter (where j.status in ('pending', 'running')) as open_id
    into v_ended
    from mdm.aa_job j
    where j.id = any (v_batch.member_ids);
    if v_ended.open_id is not null then
      update mdm.aa_job_batch b set waits_for = v_ended.open_id where b.job_id = v_batch.job_id;
      continue;
    end if;
    delete from mdm.aa_job_batch b where b.job_id = v_batch.job_id;
    continue when not found;
    -- Dead and cancelled members can be replayed, so a replayed callback has to count them again.
    if not v_ended.counts @> '{"dlq": 0, "failed": 0}' then
      insert into mdm.aa_job_batch_closed (job_id, member_ids)
      values (v_batch.job_id, v_batch.member_ids);
    end if;
    -- A cancelled callback gets the counts too, in case it is replayed.
    update mdm.aa_job j
    set available_at = clock_timestamp(),
      payload = j.payload || jsonb_build_object('batch', v_ended.counts)
    where j.id = v_batch.job_id;
    perform mdm._notify(v_kind);
    v_count := v_count + 1;
  end loop;
  return case when v_count > 0 or exists (select from mdm.aa_job_batch b) then v_count end;
end
$$;

comment on function mdm.close_batches() is
  'Makes the callbacks of finished batches due. Returns how many there were, or NULL if no batch is open. Runners call '
  'it every second while a batch is open.';
