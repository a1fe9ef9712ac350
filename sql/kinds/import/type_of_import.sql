-- For the rejects file of rows that were staged in SQL. list_imports has only names, which need not be unique.
create or replace function mdm.type_of_import(p_import_id uuid)
returns uuid
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select i.entity_type_id
  from mdm.aa_import i
  where i.id = p_import_id
    and coalesce(i.tenant_id = any (mdm.visible_tenants()), true);
$$;

comment on function mdm.type_of_import(uuid) is
  'Returns the ID of an import''s entity type, or NULL. Uses the caller''s table privileges.';
