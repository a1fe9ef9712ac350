-- The warnings of index_sync and gin_backfill.

-- Warns if the lock table is too small for all connections to use ddm_entity at once. amount is the number of its
-- indexes.
-- To plan a query, PostgreSQL locks every index of its table until the transaction ends. The shared lock table has
-- max_locks_per_transaction entries for each server process, and twice as many for their holders. Here all transactions
-- lock the same indexes, so it is the holders that run out. Spare shared memory may postpone that, but is not reserved.
create or replace function mdm._lock_table_warnings()
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
stable
parallel safe
as $$
declare
  c_holders_per_entry constant int := 2;
  c_connections constant bigint := current_setting('max_connections')::int;
  c_processes constant bigint := c_connections
    + coalesce(current_setting('autovacuum_worker_slots', true), current_setting('autovacuum_max_workers'))::int
    + current_setting('max_worker_processes')::int
    + current_setting('max_wal_senders')::int
    + current_setting('max_prepared_transactions')::int;
  c_holders constant bigint := c_holders_per_entry * c_processes * current_setting('max_locks_per_transaction')::int;
  c_indexes constant bigint := (
    select count(*) from pg_catalog.pg_index i where i.indrelid = 'mdm.ddm_entity'::regclass);
  c_locks constant bigint := c_indexes + 1;  -- of one transaction, with the table's own
begin
  if c_locks * c_connections <= c_holders then
    return;
  end if;
  return query select 'lock_table_too_small', null::uuid, c_indexes,
    format('mdm.ddm_entity has %s indexes, so the lock table is sized for %s transactions on it, but max_connections '
      'is %s', c_indexes, c_holders / c_locks, c_connections),
    format('Each query on mdm.ddm_entity locks all its indexes, and can fail with "out of shared memory". Set '
      'max_locks_per_transaction to %s and restart PostgreSQL, standbys first. Or make fewer attributes searchable or '
      'sortable.', (2 ^ ceil(log(2, c_locks::numeric * c_connections / (c_holders_per_entry * c_processes))))::bigint);
end
$$;

-- Returns a warning for each leftover index of a kind.
create or replace function mdm._leftover_warnings(p_job_kind text)
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
as $$
  select 'leftover_index', null::uuid, 1::bigint, format('mdm.%I', l.index_name),
    format('An invalid index is left from an interrupted build, and may refuse writes. A runner of %s drops it once '
      'the open transactions on mdm.ddm_entity have ended.', l.job_kind)
  from mdm._leftover_indexes() l
  where l.job_kind = p_job_kind;
$$;

-- Warns about the leftover indexes of attributes, and about more indexes than the lock table can take.
-- mdm.job_warnings finds this function and _gin_backfill_warnings by their names.
create or replace function mdm._index_sync_warnings()
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
as $$
  select w.* from mdm._leftover_warnings('index_sync') w
  union all
  select w.* from mdm._lock_table_warnings() w;
$$;

-- Warns about the leftover indexes of entity types.
create or replace function mdm._gin_backfill_warnings()
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
as $$
  select w.* from mdm._leftover_warnings('gin_backfill') w;
$$;
