-- Raises MJ005 if an older file reader has staged a pending row with a value that it misreads.
-- Before 0.11.0, the file reader put the numbers of lists and objects in quotes; now it stages JSON as text. And if
-- the schema was as old, it took integer and decimal for text, without asking what 1.234 means.
create or replace function mdm._require_current_reader(p_import mdm.aa_import)
returns void
language plpgsql
as $$
declare
  v_misread text;
begin
  select min(c.entry ->> 1)
  into v_misread
  from mdm.aa_import_state s
  cross join lateral jsonb_path_query(s.source, 'strict $.columns[*]', '{}', true) c (entry)
  where s.import_id = p_import.id
    and case
      when c.entry ->> 2 in ('integer', 'decimal') then exists (
        select
        from mdm.aa_import_row r
        where r.import_id = p_import.id
          and r.status = 'pending'
          and r.attributes ->> (c.entry ->> 1) <> ''
        offset 0)
      when mdm._conversion_of(c.entry ->> 2) = 'json' then exists (
        select
        from mdm.aa_import_row r
        where r.import_id = p_import.id
          and r.status = 'pending'
          and r.entity_id is null
          and jsonb_typeof(r.attributes -> (c.entry ->> 1)) in ('array', 'object')
          and not mdm._is_error_cell(r.attributes -> (c.entry ->> 1))
        offset 0)
    end;
  if v_misread is not null then
    raise exception using errcode = 'MJ005',
      message = format('the file was read by a release that misreads the values in %s', v_misread),
      hint = 'Upgrade mdm-jobs where the file is uploaded, and import it again. Nothing was stored.';
  end if;
end
$$;
