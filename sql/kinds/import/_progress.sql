-- Reports how far an import has come, as the progress of its job.
-- p_total counts the rows that are pending or rejected when a pass starts, and later calls keep it. rows_total would
-- not do, because it lacks the rows that an earlier pass has rejected, whereas rows_rejected has them.
-- p_locked_row is a row whose entity another transaction holds. The next chunk and the handler read it from here.
create or replace function mdm._report_import_progress(
  p_job_id bigint,
  p_lease_no bigint,
  p_import_id uuid,
  p_total int,
  p_locked_row int)
returns void
language plpgsql
as $$
declare
  c_count constant text := 'FM9,999,999,990';
  v_total int := coalesce(p_total, (mdm.get_step(p_job_id, p_lease_no, 'progress') ->> 'total')::int);
  v_import mdm.aa_import;
  v_progress jsonb;
begin
  select i.* into v_import from mdm.aa_import i where i.id = p_import_id;
  v_progress := jsonb_build_object(
    'done', v_import.rows_imported + v_import.rows_rejected,
    'total', greatest(v_total, v_import.rows_total, v_import.rows_imported + v_import.rows_rejected),
    'note', format('%s stored, %s rejected',
      to_char(v_import.rows_imported, c_count), to_char(v_import.rows_rejected, c_count)));
  if p_locked_row is not null then
    v_progress := v_progress || jsonb_build_object(
      'locked_row', p_locked_row,
      'note', format('%s; the entity of row %s was locked', v_progress ->> 'note', p_locked_row));
  end if;
  perform mdm.save_step(p_job_id, p_lease_no, 'progress', v_progress);
end
$$;

-- Saves the counts of an import that is done as the result of its job, which a workflow's wait returns.
create or replace function mdm._save_import_result(p_job_id bigint, p_lease_no bigint, p_import_id uuid)
returns void
language plpgsql
as $$
begin
  perform mdm.save_step(p_job_id, p_lease_no, 'result',
    jsonb_build_object('rows_imported', i.rows_imported, 'rows_rejected', i.rows_rejected))
  from mdm.aa_import i
  where i.id = p_import_id;
end
$$;
