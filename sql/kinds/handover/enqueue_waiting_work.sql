-- Enqueues the work that the platform asked for while no trigger enqueued it. A first installation calls this. No role
-- is granted it.
create or replace function mdm.enqueue_waiting_work()
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_imports bigint;
  v_scans bigint;
  v_indexes bigint;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(
    '{aa_tenant, aa_import, ddm_attachment, ddm_entity_type, ddm_entity_type_attribute}');

  -- A later import overwrites an earlier one, so they keep their order.
  perform mdm._enqueue_import(i.id, i.tenant_id, i.entity_type_id)
  from mdm.aa_import i
  join mdm.aa_tenant t on t.id = i.tenant_id
  where i.status = 'pending'
    and mdm._is_enabled('bulk_import')
    and not exists (
      select from mdm._open_payloads('bulk_import') o (payload) where o.payload ->> 'import_id' = i.id::text)
  order by mdm._created_at(to_jsonb(i)), i.id;
  get diagnostics v_imports = row_count;

  -- Also for a deleted attachment, because nothing would catch up after its restore.
  perform mdm.enqueue_job('virus_scan', jsonb_build_object('attachment_id', a.id), a.tenant_id)
  from mdm.ddm_attachment a
  join mdm.aa_tenant t on t.id = a.tenant_id
  where a.virus_scan_status = 'pending'
    and mdm._is_enabled('virus_scan')
    and not exists (
      select from mdm._open_payloads('virus_scan') o (payload) where o.payload ->> 'attachment_id' = a.id::text);
  get diagnostics v_scans = row_count;

  perform mdm.enqueue_shared_job(w.job_kind, w.payload, 'ddm_entity')
  from (
    select 'index_sync', jsonb_build_object('entity_type_id', a.entity_type_id, 'attribute_key', a.attribute_key)
    from mdm.ddm_entity_type_attribute a
    join mdm._is_live(a) live on live
    cross join lateral mdm._attribute_index(a.entity_type_id, a.attribute_key) i
    where (i.definition is not null) <> ((a.index_status = 'active') is true)
    union all
    select 'gin_backfill', jsonb_build_object('type_key', t.type_key, 'entity_type_id', t.id)
    from mdm.ddm_entity_type t
    cross join lateral mdm._gin_index(t.type_key, t.id) i
    where i.definition is not null
      and to_regclass(format('mdm.%I', i.index_name)) is null
    except
    select k.name, mdm._open_payloads(k.name)
    from unnest('{index_sync, gin_backfill}'::text[]) k (name)) w (job_kind, payload)
  where mdm._is_enabled(w.job_kind);
  get diagnostics v_indexes = row_count;

  return jsonb_build_object('imports', v_imports, 'scans', v_scans, 'indexes', v_indexes);
end
$$;

comment on function mdm.enqueue_waiting_work() is
  'Enqueues the pending imports and scans, and the missing indexes, that have no unfinished job, and returns their '
  'numbers. Leaves out disabled kinds. A first installation calls it. Only the installer may.';
