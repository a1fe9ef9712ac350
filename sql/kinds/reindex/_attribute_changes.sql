-- The reindex that follows a change of a type's searchable attributes.

-- Returns false if a type certainly has no entities, not even in an open transaction.
create or replace function mdm._may_have_entities(p_entity_type_id uuid)
returns boolean
language plpgsql
as $$
begin
  -- Look for writers first. One that commits after this statement shows its rows to the next.
  if mdm._entity_writers(null) <> '{}'
    or current_setting('transaction_isolation') <> 'read committed'
    or row_security_active('mdm.ddm_entity'::regclass)
  then
    return true;
  end if;
  -- The editor waits for this. A search by the type alone may read the whole table, whereas the walk is bounded.
  return (select w.ids <> '{}' or not w.is_last from mdm._walk_entities(null, p_entity_type_id, '{}', 1000) w);
end
$$;

-- Enqueues a reindex of a type in all tenants, once for each transaction.
-- Whoever may change an attribute changes it for every tenant that shares the type. The lock key is that of
-- mdm.request_reindex, so that a type's passes run one at a time. The payload has the type's ID, because its key may be
-- changed or deleted before the job runs.
create or replace function mdm._enqueue_type_reindex(p_entity_type_id uuid)
returns bigint
language sql
as $$
  select mdm.enqueue_shared_job('reindex', jsonb_build_object('entity_type_id', p_entity_type_id),
    'reindex/' || p_entity_type_id);
$$;

-- Returns whether a job of mdm._enqueue_type_reindex can leave its work to another reindex of its type in all tenants.
-- That job must be due and not have begun, so that it will soon visit every row. Thus a migration that changes thirty
-- attributes in thirty transactions costs one pass. A requested job always makes its own pass.
-- Its idempotency key equals its lock key, whereas mdm.enqueue_shared_job appends the transaction.
create or replace function mdm._is_reindex_covered(p_job mdm.aa_job)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return p_job.tenant_id is null and (p_job.idempotency_key ^@ (p_job.lock_key || '/')) is true and exists (
    select
    from mdm.aa_job j
    where j.lock_key = p_job.lock_key
      and j.completed_at is null
      and j.tenant_id is null
      and j.job_kind = 'reindex'
      and j.status = 'pending'
      and coalesce(j.due_at, j.available_at) <= statement_timestamp()
      and j.idempotency_key ^@ j.lock_key
      and not exists (select from mdm.aa_job_step s where s.job_id = j.id and s.name <> 'jobrunner.start'));
end
$$;
