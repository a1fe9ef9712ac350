-- Writes an audit entry about a job, if the enum audit_action has that label.
-- The platform may own the enum audit_action and lack a label that the installer may not add. The job then works
-- without that entry. The action is text, because a statement that names a missing label cannot even be planned.
create or replace function mdm._audit_job(p_action text, p_job_id bigint, p_tenant_id uuid, p_payload jsonb)
returns void
language plpgsql
as $$
begin
  if exists (
    select from pg_catalog.pg_enum e where e.enumtypid = 'mdm.audit_action'::regtype and e.enumlabel = p_action::name)
  then
    perform mdm.write_audit(p_action::mdm.audit_action, null, p_tenant_id, 'job', p_job_id::text, p_payload);
  end if;
end
$$;

-- Tells the platform's triggers which job and import are writing. The settings last until the transaction ends, so
-- that deferred triggers see them too.
create or replace function mdm._set_writing_job(p_job_id bigint, p_import_id uuid)
returns void
language plpgsql
as $$
begin
  perform set_config('mdm.job_id', p_job_id::text, true),
    set_config('mdm.import_id', coalesce(p_import_id::text, ''), true);
end
$$;
