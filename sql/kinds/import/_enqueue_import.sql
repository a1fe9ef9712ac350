-- Enqueues the job of a pending import, and gives the import its place in the order of submission.
create or replace function mdm._enqueue_import(p_import_id uuid, p_tenant_id uuid, p_entity_type_id uuid)
returns void
language plpgsql
as $$
declare
  c_job_id constant bigint := mdm.enqueue_job('bulk_import', jsonb_build_object('import_id', p_import_id), p_tenant_id,
    p_idempotency_key => 'import-' || p_import_id, p_on_conflict => 'update',
    p_lock_key => 'import-' || p_entity_type_id);
begin
  perform mdm._record_submission(p_import_id, c_job_id, clock_timestamp());
end
$$;
