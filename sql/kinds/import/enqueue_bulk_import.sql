-- Enqueues the job of a complete upload in the same transaction. Setting the status to pending again reruns the import.
create or replace function mdm.enqueue_bulk_import()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  if new.status is distinct from 'pending' then
    return null;
  end if;
  -- An edit must not revive a cancelled job, whereas an update that changes nothing asks for the job again.
  -- A platform's trigger can make that look like an edit, so an import that was never submitted gets a job either way.
  if old.status = 'pending' then
    if exists (select from mdm.aa_import_state s where s.import_id = new.id and s.job_id is not null and not s.is_done)
      and to_jsonb(old) - 'updated_at' <> to_jsonb(new) - 'updated_at'
    then
      return null;
    end if;
  end if;
  if mdm._is_enabled('bulk_import') then
    perform mdm._require_own_type(new.entity_type_id);
    perform mdm._enqueue_import(new.id, new.tenant_id, new.entity_type_id);
  end if;
  return null;
end
$$;

comment on function mdm.enqueue_bulk_import() is
  'Row trigger for aa_import, after insert or update. Enqueues bulk_import when the status is set to pending. '
  'Does nothing while the kind is disabled. Runs as the schema owner.';
