-- The views and triggers that repeatable.sql creates. Adoption finds our other objects by running the migrations, but
-- must be told that these are ours too.
set mdm.views_of_kinds = '{v_reindex_progress, v_webhook_dlq}';
set mdm.triggers_of_kinds = '{aa_import_bulk_import, aa_outbox_event_dispatch, aa_webhook_endpoint_options,
  aa_webhook_endpoint_secret, aa_webhook_endpoint_secret_length, ddm_attachment_forget_virus_scan,
  ddm_attachment_virus_scan, ddm_entity_search_vector, ddm_entity_type_attribute_index_sync,
  ddm_entity_type_gin_backfill}';

-- Each file in obstacles/ appends a statement, which the preflight runs among its own checks.
set mdm.checks_of_kinds = '';
-- The public functions that compat/drop_obsolete.sql drops, each with its successor.
set mdm.removed_of_kinds = '{"claim_deliveries(bigint, bigint, int, int)": "claim_webhooks",
  "record_deliveries(bigint, bigint, jsonb)": "record_webhooks", "compact_outbox(int)": "cleanup_step"}';
