-- Private functions of earlier releases that nothing calls any more.
drop function if exists
  mdm._abandon_emails(bigint[], boolean),
  mdm._build_vectors(uuid[]),
  mdm._create_deliveries(int),
  mdm._delete_gone_marks(),
  mdm._lock_new_events(int),
  mdm._dead_jobs(text),
  mdm._open_payloads(text, bigint[]),
  mdm._end_events(bigint[]),
  mdm._plan_deliveries(int),
  mdm._reindex_place(mdm.aa_job, uuid),
  mdm._abandon_imports(bigint[], boolean),
  mdm._begin_import(mdm.aa_import),
  mdm._convert_rows(mdm.aa_import, int),
  mdm._import_problems(mdm.aa_import, int),
  mdm._match_keys(mdm.aa_import, uuid, text),
  mdm._read_chunk(mdm.aa_import, int),
  mdm._resolve_keys(mdm.aa_import),
  mdm._resolve_references(mdm.aa_import),
  mdm._store_import(mdm.aa_import, int),
  mdm._abandon_scans(bigint[], boolean),
  mdm._forget_progress(bigint[]),
  mdm._reindex_progress(bigint, uuid, uuid),
  mdm._store_reindex(bigint, uuid, uuid, uuid, int, int);
-- reindex_progress.sql has copied its rows
drop table if exists mdm.aa_reindex_progress;
