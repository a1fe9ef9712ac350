-- Returns the attachment and tenant of a claimed virus_scan, and whether this is its last attempt. Errors: MJ001 lease
-- lost, MJ005 invalid payload.
-- Every function that a virus_scan handler calls begins with this one, which checks the lease and the payload.
create or replace function mdm._scan_job(
  p_job_id bigint,
  p_lease_no bigint,
  out attachment_id uuid,
  out tenant_id uuid,
  out is_last boolean)
returns record
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job := mdm._claimed_job(p_job_id, p_lease_no, '{virus_scan}');
begin
  perform mdm.require_visible_rows(p_update => '{ddm_attachment}');
  attachment_id := mdm._uuid_of(v_job.payload ->> 'attachment_id');
  if attachment_id is null then
    raise exception using errcode = 'MJ005', message = 'the payload of virus_scan names no attachment',
      detail = format('payload: %s', left(v_job.payload::text, 200)),
      hint = 'Pass {"attachment_id": "<uuid>"}.';
  end if;
  tenant_id := v_job.tenant_id;
  is_last := v_job.attempts >= v_job.max_attempts;
end
$$;
