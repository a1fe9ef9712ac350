-- For the rejects file of rows that were staged in SQL. list_imports has only names, which need not be unique.
create or replace function mdm.type_of_import(p_import_id uuid)
returns uuid
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select mdm._require_import_access();
  select mdm.require_visible_rows('{aa_import}');

  select i.entity_type_id
  from mdm.aa_import i
  where i.id = p_import_id
    and coalesce(i.tenant_id = any ((select mdm.bound_tenants())::uuid[]), true);
$$;

comment on function mdm.type_of_import(uuid) is
  'Returns the ID of an import''s entity type, or NULL. Errors: MJ007 the caller lacks SELECT on aa_import_row.';
