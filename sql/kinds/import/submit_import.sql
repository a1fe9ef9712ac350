-- Uses the keys of the trigger on aa_import, so there is one job whether or not the table has that trigger.
create or replace function mdm.submit_import(p_import_id uuid)
returns bigint
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
declare
  v_tenant_id uuid;
  v_type_id uuid;
begin
  update mdm.aa_import i
  set status = 'pending'
  where i.id = p_import_id
    and i.status = 'uploading'
  returning i.tenant_id, i.entity_type_id into v_tenant_id, v_type_id;
  if not found then
    return null;
  end if;
  return mdm.enqueue_job('bulk_import', jsonb_build_object('import_id', p_import_id), v_tenant_id,
    p_idempotency_key => 'import-' || p_import_id, p_lock_key => 'import-' || v_type_id);
end
$$;

comment on function mdm.submit_import(uuid) is
  'Marks an upload as complete and returns the id of its bulk_import job; NULL if no such import is uploading. The '
  'job has the idempotency key import-<id>, by which a workflow can wait for it. Uses the caller''s table privileges. '
  'Errors: MJ003 the kind is disabled.';
