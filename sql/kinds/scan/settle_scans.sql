-- A job that was stopped, or whose runner died on the last attempt, leaves its attachment pending although no scan will
-- follow. This marks it as failed, never clean. The search starts from the dead jobs, which are far fewer than the
-- attachments.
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
  v_job_ids bigint[] := coalesce(p_job_ids, mdm._dead_jobs('virus_scan'));
  v_ids uuid[] := array(
    with open_scans as materialized (
      select mdm._uuid_of(o.payload ->> 'attachment_id') as attachment_id
      from mdm._open_payloads('virus_scan', v_job_ids) o (payload)
    )
    select a.id
    from mdm.aa_job d
    join mdm.ddm_attachment a on a.id = mdm._uuid_of(d.payload ->> 'attachment_id')
    where d.id = any (v_job_ids)
      and d.job_kind = 'virus_scan'
      and a.tenant_id = d.tenant_id
      and a.virus_scan_status = 'pending'
      and not exists (select from open_scans o where o.attachment_id = a.id));
  v_count int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{ddm_attachment}');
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
  return v_count;
end
$$;

comment on function mdm.settle_scans(bigint[]) is
  'Cleanup function of virus_scan. Marks the pending attachments of these jobs (NULL: all dead jobs) as failed unless '
  'another job covers them, and returns their number.';
