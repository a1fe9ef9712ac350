-- The upload that a bulk_import is about (S2.2), locked: two jobs of one upload take turns, and no row is theirs twice.
create or replace function mdm._lock_import(p_job_id bigint, p_lease_no bigint)
returns mdm.aa_import
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job := mdm._claimed_job(p_job_id, p_lease_no, '{bulk_import}');
  v_import mdm.aa_import;
begin
  select i.*
  into v_import
  from mdm.aa_import i
  where i.id = mdm._uuid_of(v_job.payload ->> 'import_id')
    and i.tenant_id = v_job.tenant_id
  for no key update;
  if not found then
    perform mdm._refuse('MJ005', 'the payload names no upload of this tenant',
      format('import_id: %s', left(coalesce(v_job.payload ->> 'import_id', 'NULL'), 100)),
      'Pass {"import_id": "<id of mdm.aa_import>"} and its tenant, or use mdm.submit_import.');
  elsif v_import.status = 'uploading' then
    perform mdm._refuse('MJ005', format('upload %s is not complete', v_import.id), null,
      'Set its status to pending after the last row, which enqueues the job.');
  end if;
  return v_import;
end
$$;

comment on function mdm._lock_import(bigint, bigint) is
  'The upload of a claimed bulk_import, locked; MJ001 lease lost, MJ005 when there is none or it is not complete. Private.';
