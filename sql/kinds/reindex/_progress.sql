-- The scope of a reindex, and its position within that scope.

-- A writer's trigger may have read the searchable attributes before a change to them committed, and the writer's new
-- rows are invisible until it commits. So a reindex waits for open writers, as CREATE INDEX CONCURRENTLY does. Other
-- reindexes insert nothing. They are recognized by a shared advisory lock, which blocks nobody.
create or replace function mdm._entity_writers()
returns text[]
language sql
as $$
  select coalesce(array_agg(w.virtualtransaction), '{}')
  from (
    select l.virtualtransaction
    from pg_catalog.pg_locks l
    where l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
      and l.pid is distinct from pg_backend_pid()
      and l.granted
    group by l.virtualtransaction
    having bool_or(l.relation = 'mdm.ddm_entity'::regclass and l.mode = 'RowExclusiveLock')
      and not bool_or(l.locktype = 'advisory' and l.classid = 1835298162 and l.objsubid = 2)
  ) w;
$$;

comment on function mdm._entity_writers() is
  'Returns the other open transactions that have written to ddm_entity, except those of reindexes. Private.';

-- Validates the payload of a reindex.
create or replace function mdm._reindex_type(p_payload jsonb)
returns uuid
language plpgsql
stable
parallel safe
as $$
declare
  v_key text := p_payload ->> 'entity_type';
  v_type_id uuid;
begin
  -- A reindex that is a batch callback gets the batch's counts under the key "batch".
  if p_payload - '{entity_type,batch}'::text[] <> '{}' then
    perform mdm._refuse('MJ005', 'the reindex payload has an unknown key',
      format('payload: %s', left(p_payload::text, 200)),
      'Pass {"entity_type": "<type_key>"}, or {} for all types of the tenant.');
  end if;
  if not p_payload ? 'entity_type' then
    return null;
  end if;
  if jsonb_typeof(p_payload -> 'entity_type') <> 'string' then
    perform mdm._refuse('MJ005', 'entity_type must be a string',
      format('entity_type: %s', left((p_payload -> 'entity_type')::text, 200)),
      'Pass {"entity_type": "<type_key>"}, or {} for all types of the tenant.');
  end if;
  select t.id
  into v_type_id
  from mdm.ddm_entity_type t
  where t.type_key = v_key;
  if not found then
    perform mdm._refuse('MJ005', format('entity type %s does not exist', left(v_key, 200)), null,
      'Register it in mdm.ddm_entity_type, or correct entity_type in the payload.');
  end if;
  return v_type_id;
end
$$;

comment on function mdm._reindex_type(jsonb) is
  'Returns the ID of the entity type in a reindex payload, or NULL for all types. Errors: MJ005 invalid payload. '
  'Private.';

-- If the searchable attributes change while a reindex runs or waits to retry, the rows that it has rebuilt are out of
-- date. The digest detects that.
create or replace function mdm._reindex_digest(p_tenant_id uuid, p_entity_type_id uuid)
returns text
language sql
stable
parallel safe
as $$
  select md5(concat_ws('|', 'tenant', p_tenant_id, 'type', p_entity_type_id, 'searchable', (
    select jsonb_agg(jsonb_build_array(a.entity_type_id, a.attribute_key) order by a.entity_type_id, a.attribute_key)
    from mdm.ddm_entity_type_attribute a
    where a.searchable
      and (p_entity_type_id is null or a.entity_type_id = p_entity_type_id))));
$$;

comment on function mdm._reindex_digest(uuid, uuid) is
  'Returns a digest of a reindex''s tenant, type and searchable attributes. NULL means all tenants or all types. '
  'Private.';

-- The position is a step of the job. Each chunk saves it in the transaction that rebuilds its rows, so after a crash
-- the job resumes from the last committed chunk. If the digest has changed, it starts over.
create or replace function mdm._start_or_resume_reindex(p_job mdm.aa_job, p_entity_type_id uuid)
returns jsonb
language plpgsql
as $$
declare
  v_position jsonb := mdm.save_step(p_job.id, p_job.lease_no, 'reindex');
  -- Read the digest before the writers: any writer that used older attributes holds its lock by then.
  v_digest text := mdm._reindex_digest(p_job.tenant_id, p_entity_type_id);
begin
  if v_position ->> 'digest' = v_digest then
    return v_position;
  end if;
  return mdm.save_step(p_job.id, p_job.lease_no, 'reindex', jsonb_build_object(
    'digest', v_digest, 'waits_for', mdm._entity_writers(),
    'rows_rebuilt', 0, 'rows_changed', 0, 'chunks', 0, 'started_at', clock_timestamp()));
end
$$;

comment on function mdm._start_or_resume_reindex(mdm.aa_job, uuid) is
  'Returns the position of a reindex: its counts, its last row, and the transactions that it waits for. Saves a new '
  'one when a pass starts. Private.';

-- Both bounds are row comparisons, so that one query can use the index on (tenant, type, id) for any scope. A UUID has
-- no successor to start from, so the previous chunk's last row is read again and filtered out.
create or replace function mdm._reindex_rows(
  p_tenant_id uuid,
  p_entity_type_id uuid,
  p_place jsonb,
  p_limit int,
  out tenant_ids uuid[],
  out entity_type_ids uuid[],
  out ids uuid[])
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_first constant uuid := uuid '00000000-0000-0000-0000-000000000000';
  c_last constant uuid := uuid 'ffffffff-ffff-ffff-ffff-ffffffffffff';
  v_after uuid[] := array(select a.id::uuid from jsonb_array_elements_text(p_place -> 'after') a (id));
begin
  select array_agg(n.tenant_id), array_agg(n.entity_type_id), coalesce(array_agg(n.id), '{}')
  into tenant_ids, entity_type_ids, ids
  from (
    select e.tenant_id, e.entity_type_id, e.id
    from mdm.ddm_entity e
    where (e.tenant_id, e.entity_type_id, e.id) >= (
        coalesce(v_after[1], p_tenant_id, c_first),
        coalesce(v_after[2], p_entity_type_id, c_first),
        coalesce(v_after[3], c_first))
      and (e.tenant_id, e.entity_type_id) <= (coalesce(p_tenant_id, c_last), coalesce(p_entity_type_id, c_last))
      and (p_entity_type_id is null or e.entity_type_id = p_entity_type_id)
      and e.id is distinct from v_after[3]
    order by e.tenant_id, e.entity_type_id, e.id
    limit p_limit
  ) n;
end
$$;

comment on function mdm._reindex_rows(uuid, uuid, jsonb, int) is
  'Returns the next p_limit rows after a position, ordered by (tenant, type, id). NULL means all tenants or all types. '
  'Private.';
