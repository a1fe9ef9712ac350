-- The first step of an upload: create it, copy its rows into aa_import_row, then submit it.
create or replace function mdm.create_import(p_tenant_id uuid, p_entity_type_id uuid, p_file_name text)
returns uuid
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
declare
  v_id uuid := gen_random_uuid();
begin
  insert into mdm.aa_import (id, tenant_id, entity_type_id, file_name, status)
  values (v_id, p_tenant_id, p_entity_type_id, p_file_name, 'uploading');
  return v_id;
end
$$;

comment on function mdm.create_import(uuid, uuid, text) is
  'Creates an import with the status uploading and returns its id. Uses the caller''s table privileges.';
