-- The columns and privileges that the engine needs on the platform's tables. A tenant's default rate limits are written
-- to its metadata.
do $$
begin
  perform pg_temp.need('mdm_owner', '{
    "aa_tenant": {"select": ["id uuid", "name text"], "update": ["metadata jsonb"]},
    "aa_principal": {"select": ["id uuid", "name text", "role_name name"]},
    "aa_principal_tenant": {"select": ["principal_id uuid", "tenant_id uuid"]},
    "aa_audit_log": {
      "select": ["occurred_at timestamptz", "action mdm.audit_action", "actor_principal_id uuid", "session_role name",
        "tenant_id uuid", "object_type text", "object_id text", "payload jsonb"],
      "insert": []}}');
  -- For mdm.purge_tenant and mdm.set_retention. A platform's own audit log gets neither grant from us.
  perform pg_temp.need('mdm_owner', '{"aa_audit_log": {"update": ["payload jsonb"], "delete": []}}')
  from pg_catalog.pg_class c
  where c.oid = to_regclass('mdm.aa_audit_log')
    and c.relowner = to_regrole('mdm_platform');
  -- For mdm.create_tenant and mdm.rename_tenant, which refuse a platform's own table.
  perform pg_temp.need('mdm_owner', '{"aa_tenant": {"insert": [], "update": ["name text"]}}')
  from pg_catalog.pg_class c
  where c.oid = to_regclass('mdm.aa_tenant')
    and c.relowner = to_regrole('mdm_platform');
  -- For restoring the principal "unknown", likewise only in our stand-in.
  perform pg_temp.need('mdm_owner', '{"aa_principal": {"insert": []}}')
  from pg_catalog.pg_class c
  where c.oid = to_regclass('mdm.aa_principal')
    and c.relowner = to_regrole('mdm_platform');
end
$$;
