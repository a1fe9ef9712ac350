-- A dry run. It runs the job's own checks and then undoes their writes, so the two cannot disagree.
create or replace function mdm.check_import(p_import_id uuid)
returns table (row_no int, error text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_all_rows constant int := 2147483647;
  v_import mdm.aa_import;
begin
  select i.*
  into v_import
  from mdm.aa_import i
  where i.id = p_import_id
    and i.status = 'uploading'
    and coalesce(i.tenant_id = any (mdm.bound_tenants()), true);
  if not found then
    perform mdm._refuse('MJ005', format('there is no import %s with the status uploading', p_import_id), null,
      'Check an import before you submit it.');
  end if;
  v_import.last_row_no := 0;
  perform mdm._begin_import(v_import);
  perform mdm._convert_rows(v_import, c_all_rows);
  return query
  select r.row_no, r.error from mdm.import_rejects(p_import_id) r
  union all
  select p.row_no, p.error from mdm._import_problems(v_import, c_all_rows) p
  order by 1;
  perform mdm._refuse('MJ006', 'the dry run is complete', null, 'This error only rolls it back.');
exception
  when sqlstate 'MJ006' then
    return;
end
$$;

comment on function mdm.check_import(uuid) is
  'Lists the rows of an uploading import that bulk_import would reject, and changes nothing. Constraints and triggers on ddm_entity are not tried. Errors: MJ005 no such upload.';
