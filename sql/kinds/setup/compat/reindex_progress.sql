-- Schema version 1 kept the position of a reindex in its own table. It becomes a step of the job, in the transaction
-- that replaces the functions.
do $$
begin
  if to_regclass('mdm.aa_reindex_progress') is not null then
    insert into mdm.aa_job_step (job_id, name, value, saved_at)
    select p.job_id, 'reindex',
      jsonb_strip_nulls(jsonb_build_object(
        'digest', p.scope_digest,
        'waits_for', p.waits_for,
        'after', case when p.entity_id is not null then array[p.tenant_id, p.entity_type_id, p.entity_id] end,
        'rows_rebuilt', p.rows_rebuilt,
        'rows_changed', p.rows_changed,
        'chunks', p.chunks,
        'started_at', p.started_at)),
      p.updated_at
    from mdm.aa_reindex_progress p
    on conflict do nothing;
  end if;
end
$$;
