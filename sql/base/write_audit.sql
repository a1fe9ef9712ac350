-- Writes one audit row, in the same transaction as the change that it records.
create or replace function mdm.write_audit(
  p_action mdm.audit_action,
  p_actor_principal_id uuid,
  p_tenant_id uuid,
  p_object_type text,
  p_object_id text,
  p_payload jsonb)
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_audit_log (
    occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
  values (clock_timestamp(), p_action, mdm._audited(mdm._actor(p_actor_principal_id)), session_user, p_tenant_id,
    p_object_type, p_object_id, mdm._with_person(jsonb_strip_nulls(p_payload)));
end
$$;

comment on function mdm.write_audit(mdm.audit_action, uuid, uuid, text, text, jsonb) is
  'Writes an audit row in the current transaction. p_actor_principal_id defaults to the login''s principal. The login '
  'is always recorded too, and the setting mdm.on_behalf_of is added to the payload.';
