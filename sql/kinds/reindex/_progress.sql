-- The scope of a reindex, and its position within that scope.

-- Who writes to ddm_entity at this moment. The trigger of such a writer may have read the searchable attributes before a steward's
-- change was committed, and what it inserts is invisible until it commits: a reindex waits for it (as CREATE INDEX CONCURRENTLY does).
-- Chunks of other reindexes insert nothing; the shared advisory lock that they take (it stops nobody) tells them from the others.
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
  'Other transactions that have written to ddm_entity and are still open, chunks of reindexes left out. Private.';

-- Checks the payload of a reindex (S2.3) and says which type it asks for.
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
  -- batch: how the jobs before it have ended, where it closes a batch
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
  'Id of the entity type that a reindex payload names, NULL = all types; MJ005 when the payload is not as it should be. Private.';

-- What a reindex rebuilds, as one text to compare: when a steward marks another attribute while it runs or waits for a retry, the
-- rows rebuilt so far are out of date and the pass has to start anew.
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
  'Digest of a reindex'' tenant, type and searchable attributes; NULL = all tenants, all types. Private.';

-- Where a reindex stands, a step of its job: each chunk stores it in the transaction that rebuilds its rows, so that a crash resumes behind
-- the last chunk that was committed. It begins anew when what is rebuilt has changed.
create or replace function mdm._start_or_resume_reindex(p_job mdm.aa_job, p_entity_type_id uuid)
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

comment on function mdm._start_or_resume_reindex(mdm.aa_job, uuid) is
  'Returns the saved position of a reindex: its counts, its last row, and the transactions it waits for. Private.';

-- The next rows of a reindex. Both bounds are row comparisons, so that one statement walks the index on (tenant, type, id) whatever
-- the job restricts; the last row of the chunk before is read again and left out (an id has no successor to start from).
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
  'The next p_limit rows behind a position, in the order of (tenant, type, id); NULL = all tenants, all types. Private.';
