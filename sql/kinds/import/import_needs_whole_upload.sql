-- Lets a handler lengthen its statement_timeout for just those calls of mdm.import_chunk that grow with the upload.
create or replace function mdm.import_needs_whole_upload(p_job_id bigint, p_lease_no bigint, p_limit int default 1000)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_import mdm.aa_import;
  v_until int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_import_row}');
  perform mdm._check_row_limit(p_limit);
  v_import := mdm._lock_import(p_job_id, p_lease_no);
  v_until := (mdm._next_import_rows(v_import, coalesce(p_limit, 1000))).o_until;
  return v_import.status = 'pending'
    or v_import.rows_total is null
    or exists (select from mdm.aa_import_state s where s.import_id = v_import.id and s.progress is null)
    or v_until is null  -- only the report is left
    -- A chain of references can lead through all later rows, and the chunk must store them too.
    or exists (
      select
      from mdm.aa_import_link l
      where l.import_id = v_import.id
        and l.row_no > v_import.last_row_no
        and l.row_no <= v_until
        and l.target_row_no > v_until);
end
$$;

comment on function mdm.import_needs_whole_upload(bigint, bigint, int) is
  'Returns whether the next call of import_chunk with this limit may read the whole upload: to match its keys, to '
  'follow references to later rows, or to write the report. If so, give that call a longer statement_timeout, in the '
  'same transaction. Errors: MJ001 lease lost, MJ005 unknown import or invalid limit.';
