-- Returns up to p_limit entities of a tenant and type (NULL: all) that follow the position p_after, which is a tenant,
-- type and id. last_seen is the next position, and is_last says that the scope has ended.
-- Walks the index on (tenant, type, id) from a position. The query has a lower bound only, and the loop decides where
-- the scope ends, because any other condition spoils the scan. Beside an equality on the type, it starts at the type's
-- first row instead of the position. With a row comparison as the upper bound, it runs on to the tenant's last row.
--
-- A reindex of one type in all tenants jumps over the other types. Each jump counts as a row, which bounds the chunk
-- however many tenants lack the type.
create or replace function mdm._walk_entities(
  p_tenant_id uuid,
  p_entity_type_id uuid,
  p_after uuid[],
  p_limit int,
  out tenant_ids uuid[],
  out entity_type_ids uuid[],
  out ids uuid[],
  out last_seen uuid[],
  out is_last boolean)
returns record
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_sort = off
set enable_incremental_sort = off
set jit = off
as $$
declare
  c_first constant uuid := uuid '00000000-0000-0000-0000-000000000000';
  c_last constant uuid := uuid 'ffffffff-ffff-ffff-ffff-ffffffffffff';
  v_from uuid[];
  v_row record;
  v_seen int := 0;
begin
  -- A platform may lack the index. The next best plan then sorts one tenant and type at a time.
  if not exists (
    select
    from pg_catalog.pg_index i
    where i.indrelid = 'mdm.ddm_entity'::regclass
      and i.indisvalid
      and i.indpred is null
      and i.indnkeyatts >= 3
      and pg_get_indexdef(i.indexrelid) like '% USING btree (tenant_id, entity_type_id, id%')
  then
    set local enable_incremental_sort = on;
  end if;
  ids := '{}';
  last_seen := p_after;
  is_last := false;
  <<jumps>>
  while v_seen < p_limit loop
    v_from := case
      when last_seen[1] is null then array[coalesce(p_tenant_id, c_first), coalesce(p_entity_type_id, c_first), c_first]
      when last_seen[2] < p_entity_type_id then array[last_seen[1], p_entity_type_id, c_first]
      when last_seen[2] > p_entity_type_id then array[last_seen[1], c_last, c_last]
      else last_seen
    end;
    for v_row in
      select e.tenant_id, e.entity_type_id, e.id
      from mdm.ddm_entity e
      where (e.tenant_id, e.entity_type_id, e.id) >= (v_from[1], v_from[2], v_from[3])
      order by e.tenant_id, e.entity_type_id, e.id
      limit 10001  -- the largest chunk and the row before it. A constant, so that the planner wants a fast start
    loop
      -- A UUID has no successor to start from, so the last row is read again.
      continue when array[v_row.tenant_id, v_row.entity_type_id, v_row.id] = last_seen;
      exit when p_tenant_id is not null
        and (v_row.tenant_id <> p_tenant_id or v_row.entity_type_id <> p_entity_type_id);
      last_seen := array[v_row.tenant_id, v_row.entity_type_id, v_row.id];
      v_seen := v_seen + 1;
      continue jumps when v_row.entity_type_id <> p_entity_type_id;
      tenant_ids := array_append(tenant_ids, v_row.tenant_id);
      entity_type_ids := array_append(entity_type_ids, v_row.entity_type_id);
      ids := array_append(ids, v_row.id);
      exit jumps when v_seen = p_limit;
    end loop;
    is_last := true;
    return;
  end loop;
end
$$;
