-- An interrupted build or drop leaves an invalid index. No query uses it, but it can still refuse writes.

-- Returns the invalid indexes of attributes and types that nobody is building, with the kind of their jobs.
-- The index of a running build is invalid too. Other logins' builds hide their index in the progress view, so this
-- takes it to be the table's newest. REINDEX CONCURRENTLY works with several copies, whose names may be truncated.
create or replace function mdm._leftover_indexes()
returns table (job_kind text, index_name text)
language sql
as $$
  select case when c.relname ~ '^ix_entity_attributes_gin_' then 'gin_backfill' else 'index_sync' end, c.relname::text
  from pg_catalog.pg_index i
  join pg_catalog.pg_class c on c.oid = i.indexrelid
  where i.indrelid = 'mdm.ddm_entity'::regclass
    and not i.indisvalid
    and c.relname ~ '^ix_entity_(attribute_.*_([0-9a-f]{12}|[0-9a-f]{6,12}_cc(new|old)[0-9]*)$|attributes_gin_)'
    and case
      when c.relname !~ '_cc(new|old)[0-9]*$'
        and exists (select from pg_catalog.pg_index n where n.indrelid = i.indrelid and n.indexrelid > i.indexrelid)
        then true
      else not exists (
        select
        from pg_catalog.pg_stat_progress_create_index b
        join pg_catalog.pg_locks l on l.pid = b.pid
        where b.datname = current_database()
          and l.relation = i.indrelid)
    end;
$$;

-- Enqueues a job that drops each leftover index, unless one is unfinished.
-- A job drops its own leftover. This covers those that have died, were stopped, or wait for a retry.
create or replace function mdm._enqueue_leftover_drops()
returns void
language plpgsql
as $$
begin
  perform mdm.enqueue_job(l.job_kind, jsonb_build_object('leftover', l.index_name),
    p_idempotency_key => 'leftover ' || l.index_name, p_on_conflict => 'ignore_while_unfinished',
    p_lock_key => 'ddm_entity')
  from mdm._leftover_indexes() l
  where mdm._is_enabled(l.job_kind);
end
$$;
