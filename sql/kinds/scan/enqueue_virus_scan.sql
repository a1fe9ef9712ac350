-- Enqueues virus_scan in the transaction that adds an attachment, replaces its content or resets its status to pending.
-- Other updates do not, since virus_scan makes such updates itself.
create or replace function mdm.enqueue_virus_scan()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  if new.virus_scan_status = 'pending'
    and (tg_op = 'INSERT'
      or (old.virus_scan_status, old.storage_key, old.size_bytes)
        is distinct from (new.virus_scan_status, new.storage_key, new.size_bytes))
    and mdm._is_enabled('virus_scan')
  then
    perform mdm.enqueue_job('virus_scan', jsonb_build_object('attachment_id', new.id), new.tenant_id);
  end if;
  return null;
end
$$;

comment on function mdm.enqueue_virus_scan() is
  'Row trigger for ddm_attachment, after insert or update. Enqueues virus_scan when the status becomes pending or '
  'pending content is replaced. Does nothing while the kind is disabled. Runs as the schema owner.';
