-- Enqueues the job of a complete upload in the same transaction. Setting the status to pending again reruns the import.
create or replace function mdm.enqueue_bulk_import()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  if new.status = 'pending' and mdm._is_enabled('bulk_import') then
    perform mdm._require_own_type(new.entity_type_id);
    perform mdm._enqueue_import(new.id, new.tenant_id, new.entity_type_id);
  end if;
  return null;
end
$$;

comment on function mdm.enqueue_bulk_import() is
  'Row trigger for aa_import, after insert or update of status. Enqueues bulk_import when the status is pending. '
  'Does nothing while the kind is disabled. Runs as the schema owner.';
