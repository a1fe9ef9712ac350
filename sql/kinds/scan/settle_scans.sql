-- A job that was stopped, or whose runner died on the last attempt, leaves its attachment pending although no scan will
-- follow. This marks it as failed, never clean. The search starts from the dead jobs, because no index finds the
-- pending attachments.
create or replace function mdm.settle_scans(p_job_ids bigint[] default null)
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
  v_ids uuid[];
  v_count int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{ddm_attachment}');
  if p_job_ids is null then
    select d.o_ids, d.o_min_result into v_job_ids, v_min_result from mdm._take_dead_jobs('virus_scan') d;
  end if;
  v_job_ids := array(
    select d.id
    from mdm.aa_job d
    where d.id = any (v_job_ids)
      and d.job_kind = 'virus_scan'
      and (
        select a.tenant_id = d.tenant_id and a.virus_scan_status = 'pending'
        from mdm.ddm_attachment a
        where a.id = mdm._uuid_of(d.payload ->> 'attachment_id')));
  v_ids := mdm._abandoned_objects('virus_scan', 'attachment_id', v_job_ids, p_job_ids);
  if p_job_ids is null then
    v_ids := array(select a.id from mdm.ddm_attachment a where a.id = any (v_ids) for no key update skip locked);
  end if;
  update mdm.ddm_attachment a
  set virus_scan_status = 'failed',
    virus_scan_result = coalesce(a.virus_scan_result, 'the scan job ended without a result'),
    scanned_at = clock_timestamp()
  where a.id = any (v_ids)
    and a.virus_scan_status = 'pending';
  get diagnostics v_count = row_count;
  return greatest(v_count, v_min_result);
end
$$;

comment on function mdm.settle_scans(bigint[]) is
  'Cleanup function of virus_scan. Marks the pending attachments of these jobs as failed unless another job covers '
  'them, and returns their number. With NULL, it takes the next batch of dead jobs, and returns at least 500 if it '
  'should be called again.';
