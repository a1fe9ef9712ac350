-- Wakes the closing jobs of batches whose jobs have all ended, waiting for nobody. Runners look every second while there are any: no end of a job has to care.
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
    -- no join: each job is reached by its key, whatever the planner believes
    where coalesce((select j.status::text from mdm.aa_job j where j.id = b.waits_for), '') not in ('pending', 'running')
  loop
    -- somebody else may be at it, or see the tenant
    select c.job_kind into v_kind from mdm.aa_job c where c.id = v_batch.job_id for no key update skip locked;
    continue when not found;
    select jsonb_build_object('done', count(*) filter (where j.status = 'done'), 'dlq', count(*) filter (where j.status = 'dlq'),
        'failed', count(*) filter (where j.status = 'failed'), 'deleted', cardinality(v_batch.member_ids) - count(*)) as counts,
      -- the last of them, which most likely ends last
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
    -- dead and cancelled members can be replayed, so a replayed callback has to count again
    if not v_ended.counts @> '{"dlq": 0, "failed": 0}' then
      insert into mdm.aa_job_batch_closed (job_id, member_ids)
      values (v_batch.job_id, v_batch.member_ids);
    end if;
    -- a cancelled callback gets the counts too, for its replay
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
