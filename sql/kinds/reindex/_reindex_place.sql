-- Where a reindex stands, a step of its job: each chunk stores it in the transaction that rebuilds its rows, so that a crash resumes behind
-- the last chunk that was committed. It begins anew when what is rebuilt has changed.
create or replace function mdm._reindex_place(p_job mdm.aa_job, p_entity_type_id uuid)
returns jsonb
language plpgsql
as $$
declare
  v_place jsonb := mdm.save_step(p_job.id, p_job.lease_no, 'reindex');
  -- the digest first, then the writers: whoever wrote with older attributes holds its lock by now
  v_digest text := mdm._reindex_digest(p_job.tenant_id, p_entity_type_id);
begin
  if v_place ->> 'digest' = v_digest then
    return v_place;
  end if;
  return mdm.save_step(p_job.id, p_job.lease_no, 'reindex', jsonb_build_object('digest', v_digest, 'waits_for', mdm._entity_writers(),
    'rows_rebuilt', 0, 'rows_changed', 0, 'chunks', 0, 'started_at', clock_timestamp()));
end
$$;

comment on function mdm._reindex_place(mdm.aa_job, uuid) is
  'Returns the saved position of a reindex: its counts, its last row, and the transactions it waits for. Private.';
