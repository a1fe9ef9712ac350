-- Who may call what of the kinds, as grants.sql has it for the engine.

-- email_send (S2.1)
grant execute on function
  mdm.send_email(uuid, text[], text, text, text, text, text, text, timestamptz, jsonb, uuid)
to mdm_producer, mdm_worker, mdm_admin;
grant execute on function
  mdm.mark_email(bigint, bigint, text, text, text, text),
  mdm.record_email_sent(bigint, bigint, text, text),
  mdm.record_email(bigint, bigint, text, text, text)
to mdm_worker;

-- bulk_import (S2.2)
grant execute on function
  mdm.import_attributes(text),
  mdm.create_import(uuid, uuid, text),
  mdm.check_import(uuid),
  mdm.submit_import(uuid),
  mdm.import_progress(uuid),
  mdm.import_rejects(uuid)
to mdm_platform;
grant execute on function
  mdm.import_chunk(bigint, bigint, int, text),
  mdm.fail_import(bigint, bigint, text)
to mdm_worker;

-- reindex (S2.3)
grant execute on function mdm.request_reindex(uuid, text, uuid) to mdm_producer, mdm_worker, mdm_admin;
grant execute on function mdm.reindex_chunk(bigint, bigint, int) to mdm_worker;

-- outbox_dispatch (S2.4)
grant execute on function
  mdm.claim_deliveries(bigint, bigint, int, int),
  mdm.record_deliveries(bigint, bigint, jsonb),
  mdm.enqueue_next_dispatch(bigint, bigint)
to mdm_worker;
grant execute on function mdm.replay_deliveries(uuid, bigint, int, text, uuid) to mdm_admin;
grant execute on function
  mdm.wake_outbox(),
  mdm.give_up_deliveries(int),
  mdm.compact_outbox(int)
to mdm_worker, mdm_admin;

-- virus_scan (S2.6)
grant execute on function
  mdm.attachment_to_scan(bigint, bigint),
  mdm.record_scan(bigint, bigint, text, bigint, text),
  mdm.fail_scan(bigint, bigint, text, bigint, text, boolean)
to mdm_worker;

-- index_sync, gin_backfill (S2.7, S2.8); the last for their DDL connection
grant execute on function
  mdm.sync_index(bigint, bigint),
  mdm.wants_index(bigint, bigint, text),
  mdm.fail_index(bigint, bigint, text)
to mdm_worker;
grant execute on function mdm.lock_index_builds() to mdm_indexer;

grant execute on function
  mdm.settle_emails(bigint[]),
  mdm.settle_imports(bigint[]),
  mdm.settle_scans(bigint[]),
  mdm.settle_index_status(bigint[])
to mdm_worker, mdm_admin;

grant select on mdm.v_webhook_dlq, mdm.v_reindex_progress to mdm_monitor, mdm_admin;

-- The triggers of our stand-ins: their owner must be allowed to call what they run. _entity_search_vector is pure; its trigger calls it with
-- the rights of the writer.
grant execute on function
  mdm.enqueue_bulk_import(),
  mdm.enqueue_outbox_dispatch(),
  mdm.enqueue_virus_scan(),
  mdm.enqueue_index_sync(),
  mdm.enqueue_gin_backfill(),
  mdm._entity_search_vector(jsonb, text[])
to mdm_platform;
