-- The columns and privileges that the built-in kinds need on the platform's tables.
do $$
begin
  perform pg_temp.need('mdm_owner', '{
    "ddm_entity_type": {
      "select": ["id uuid", "type_key text", "is_external_source_target boolean"],
      "update": ["gin_index_status mdm.index_status"]},
    "ddm_entity_type_attribute": {
      "select": ["entity_type_id uuid", "attribute_key text", "searchable boolean", "sortable boolean",
        "data_type text|enum", "required boolean", "reference_type_id uuid"],
      "update": ["index_status mdm.index_status", "index_error text"]},
    "ddm_attachment": {
      "select": ["id uuid", "tenant_id uuid", "storage_key text", "size_bytes bigint"],
      "update": ["virus_scan_status mdm.virus_scan_status", "virus_scan_result text", "scanned_at timestamptz"]},
    "ddm_entity": {
      "select": ["id uuid", "tenant_id uuid", "entity_type_id uuid", "entity_key text"],
      "insert": [],
      "update": ["search_vector tsvector", "attributes jsonb", "updated_at timestamptz"]},
    "aa_email_log": {
      "select": ["id bigint", "tenant_id uuid", "job_id bigint", "recipient text", "subject text",
        "status mdm.email_status", "provider text", "provider_message_id text", "error text", "refused boolean",
        "unknown_sends int", "sent_at timestamptz"],
      "insert": [],
      "update": []},
    "aa_email_suppression": {"select": ["tenant_id uuid", "address text"]},
    "aa_import": {
      "select": ["id uuid", "tenant_id uuid", "entity_type_id uuid", "status mdm.import_status", "error text",
        "rows_total int", "rows_imported int", "rows_rejected int", "last_row_no int", "report jsonb",
        "completed_at timestamptz"],
      "update": []},
    "aa_import_row": {
      "select": ["import_id uuid", "row_no int", "entity_key text", "attributes jsonb", "status mdm.import_row_status",
        "error text", "entity_id uuid"],
      "update": []},
    "aa_outbox_event": {
      "select": ["id bigint", "tenant_id uuid", "event_type text", "object_type text", "object_id text",
        "payload jsonb", "created_at timestamptz", "planned_at timestamptz", "dispatched_at timestamptz"],
      "update": [],
      "delete": []},
    "aa_webhook_endpoint": {
      "select": ["id uuid", "tenant_id uuid", "url text", "secret text", "event_types text[]", "enabled boolean"],
      "update": ["enabled boolean", "failures int", "paused_until timestamptz"]},
    "aa_webhook_delivery": {
      "select": ["event_id bigint", "endpoint_id uuid", "status mdm.webhook_delivery_status", "attempts int",
        "available_at timestamptz", "job_id bigint", "lease_no bigint", "response_status int", "last_error text",
        "completed_at timestamptz"],
      "insert": [],
      "update": []}}');
  -- For mdm.set_retention, which applies to our stand-ins only.
  perform pg_temp.need('mdm_owner', jsonb_build_object(c.relname, '{"delete": []}'::jsonb))
  from pg_catalog.pg_class c
  where c.oid in (to_regclass('mdm.aa_email_log'), to_regclass('mdm.aa_import_row'))
    and c.relowner = to_regrole('mdm_platform');
end
$$;
