-- Records that an import's job will not try again. Imported entities stay, and a replay continues with the rest.
create or replace function mdm.fail_import(p_job_id bigint, p_lease_no bigint, p_error text)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_import mdm.aa_import;
begin
  perform mdm.require_isolation();
  v_import := mdm._lock_import(p_job_id, p_lease_no);
  update mdm.aa_import i
  set status = 'failed',
    error = mdm.cut_bytes(p_error, 8192),
    -- NULL: this pass has not started, so a replay starts it
    rows_total = case when i.status <> 'pending' then i.rows_total end,
    completed_at = clock_timestamp()
  where i.id = v_import.id
    and i.status <> 'done';
  perform mdm._forget_plain_columns(v_import.id);
end
$$;

comment on function mdm.fail_import(bigint, bigint, text) is
  'Marks the import of a claimed bulk_import as failed. Call it on the last attempt. Errors: MJ001 lease lost, '
  'MJ005 unknown import.';
