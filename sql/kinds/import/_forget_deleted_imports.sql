-- Looks at the state of the next 100 imports, and deletes it if the import is gone.
-- The platform may own aa_import, so no foreign key removes what we keep about an import.
create or replace function mdm._forget_deleted_imports()
returns void
language plpgsql
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_limit constant int := 100;
  c_from constant uuid := coalesce(
    (mdm._read_position('imports') ->> 'from')::uuid, '00000000-0000-0000-0000-000000000000');
  c_batch constant uuid[] := array(
    select s.import_id from mdm.aa_import_state s where s.import_id >= c_from order by s.import_id limit c_limit + 1);
begin
  with deleted as (
    delete from mdm.aa_import_state s
    where s.import_id = any (c_batch)
      and not exists (select from mdm.aa_import i where i.id = s.import_id offset 0)
    returning s.import_id
  )
  delete from mdm.aa_import_link l
  where l.import_id = any (array(select d.import_id from deleted d));
  perform mdm._save_position('imports', jsonb_build_object('from', c_batch[c_limit + 1]));
end
$$;
