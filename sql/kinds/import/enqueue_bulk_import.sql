-- Enqueues the job of a complete upload in the same transaction. Setting the status to pending again reruns the import.
create or replace function mdm.enqueue_bulk_import()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_job_id bigint;
begin
  if new.status = 'pending' and mdm._is_enabled('bulk_import') then
    perform mdm._require_own_type(new.entity_type_id);
    v_job_id := mdm.enqueue_job('bulk_import', jsonb_build_object('import_id', new.id), new.tenant_id,
      p_idempotency_key => 'import-' || new.id, p_on_conflict => 'update',
      p_lock_key => 'import-' || new.entity_type_id);
    perform mdm._record_submission(new.id, v_job_id, clock_timestamp());
  end if;
  return null;
end
$$;

comment on function mdm.enqueue_bulk_import() is
  'Row trigger for aa_import, after insert or update of status. Enqueues bulk_import when the status is pending. '
  'Does nothing while the kind is disabled. Runs as the schema owner.';
