-- For clients that wait for an import.
create or replace function mdm.import_progress(p_import_id uuid)
returns table (status text, rows_imported int, rows_rejected int, error text)
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
begin
  select i.status::text, i.rows_imported, i.rows_rejected, i.error
  into status, rows_imported, rows_rejected, error
  from mdm.aa_import i
  where i.id = p_import_id;
  if not found then
    return;
  end if;

  -- Only mdm.list_imports can see whether the job was cancelled. A caller that may not use it gets the stored status.
  if status in ('pending', 'running') then
    begin
      return query
      select l.status, l.rows_imported, l.rows_rejected, l.error
      from mdm.list_imports(p_import_id => p_import_id) l;
      if found then
        return;
      end if;
    exception
      when insufficient_privilege or sqlstate 'MJ007' then
        null;
    end;
  end if;
  return next;
end
$$;

comment on function mdm.import_progress(uuid) is
  'Returns the status and counts of an import. Uses the caller''s table privileges. A caller that may use list_imports '
  'sees a cancellation at once, as the status failed with its reason in error.';
