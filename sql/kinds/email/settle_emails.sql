-- Resolves the marks of dead jobs that never recorded the provider's response. No later attempt will find them, so the
-- log records that the outcome is unknown. They are counted as in mdm.mark_email, so a replay sends no more often than
-- a retry would. The search starts from the dead jobs, because no index finds the marks.
create or replace function mdm.settle_emails(p_job_ids bigint[] default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
-- With a custom plan, an empty list would imply the predicate of every partial index, and one of them would be scanned.
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_job_ids bigint[] := p_job_ids;
  v_min_result int := 0;
  v_ids text[];  -- a platform's key may have any type, so rows are found by their job
  v_count int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{aa_email_log}');
  if p_job_ids is null then
    select d.o_ids, d.o_min_result into v_job_ids, v_min_result from mdm._take_dead_jobs('email_send') d;
  end if;
  select array_agg(l.job_id), array_agg(l.id::text)
  into v_job_ids, v_ids
  from mdm.aa_email_log l
  where l.job_id = any (v_job_ids)
    and (l.status = 'sending') is true
    -- Only the jobs that this login can see.
    and exists (select from mdm.aa_job j where j.id = l.job_id offset 0);
  if p_job_ids is null then
    v_ids := array(
      select l.id::text
      from mdm.aa_email_log l
      where l.job_id = any (v_job_ids)
        and l.id::text = any (v_ids)
      for no key update skip locked);
  end if;
  update mdm.aa_email_log l
  set status = 'failed',
    unknown_sends = l.unknown_sends + 1,
    error = 'the provider''s answer was lost: it may have been sent'
  where l.job_id = any (v_job_ids)
    and l.id::text = any (v_ids)
    and (l.status = 'sending') is true
    -- Skip a job that has been replayed and has marked the row again. The row is locked, so that attempt is visible
    -- here.
    and not exists (
      select
      from mdm.aa_job j
      where j.id = l.job_id
        and j.claimed_at is not null
        and j.completed_at is null
      offset 0);
  get diagnostics v_count = row_count;
  return greatest(v_count, v_min_result);
end
$$;

comment on function mdm.settle_emails(bigint[]) is
  'Cleanup function of email_send. Marks emails that these jobs were still sending as failed, and returns their '
  'number. They may have been sent. A replay sends once more, unless two replies were lost. With NULL, it takes the '
  'next batch of dead jobs, and returns at least 500 if it should be called again.';
