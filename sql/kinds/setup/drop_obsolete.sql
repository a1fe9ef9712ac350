-- Functions of the kinds of earlier versions that nothing calls any more, as gone.sql has them for the engine.
drop function if exists
  mdm._abandon_emails(bigint[], boolean),
  mdm._abandon_imports(bigint[], boolean),
  mdm._abandon_scans(bigint[], boolean),
  mdm._forget_progress(bigint[]),
  mdm._reindex_progress(bigint, uuid, uuid),
  mdm._store_reindex(bigint, uuid, uuid, uuid, int, int);
-- its place is a step of the job now
drop table if exists mdm.aa_reindex_progress;
