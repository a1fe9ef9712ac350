-- Private functions of earlier releases that nothing calls any more.
drop function if exists
  mdm._admit_jobs(bigint[], int),
  mdm._lock_limit(text, boolean),
  mdm._next_jobs(mdm.aa_job, text, int, bigint[]),
  mdm._priority(int),
  mdm._mark_together(bigint[]),
  mdm._lock_leased_many(bigint[], bigint[]),
  mdm._cut_bytes(text, int),
  mdm._bound_tenants(),
  mdm._audit(mdm.audit_action, uuid, uuid, text, text, jsonb),
  mdm._backoff(int, interval, interval, double precision, double precision),
  mdm._note_upkeep(text, int),
  mdm._redact(jsonb, text[]),
  mdm._pick_jobs(text[], uuid[], int, jsonb, timestamptz),
  mdm._enqueue_keyed(text, jsonb, uuid, text, boolean, int, timestamptz, int, jsonb, uuid),
  mdm._update_pending(bigint, jsonb, int, timestamptz, int, jsonb, uuid),
  mdm._refuse_enqueue(text, text, jsonb, uuid, text, text, int, timestamptz, jsonb);
drop function if exists mdm._count_minutes(timestamptz, timestamptz);
