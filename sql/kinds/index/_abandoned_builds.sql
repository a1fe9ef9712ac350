-- Builds that have no job any more. Dead jobs lead to theirs at once. A discarded job leaves no trace, so each round
-- also checks the next part of the registry. A locked row waits for a later round.

-- Marks a batch of attributes whose index is building without a job as failed. Returns their number, or at least 500 if
-- more dead jobs are waiting.
create or replace function mdm._settle_attribute_indexes()
returns int
language plpgsql
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_limit constant int := 1000;
  c_position constant jsonb := mdm._read_position('attributes');
  c_after_type constant uuid := coalesce((c_position ->> 'type')::uuid, '00000000-0000-0000-0000-000000000000');
  c_after_key constant text := coalesce(c_position ->> 'key', '');
  v_dead record;
  v_type_ids uuid[];
  v_keys text[];
  v_are_building boolean[];
  v_count int;
begin
  v_dead := mdm._take_dead_jobs('index_sync');
  select array_agg(b.entity_type_id), array_agg(b.attribute_key::text), array_agg(b.index_status = 'building')
  into v_type_ids, v_keys, v_are_building
  from (
    select a.entity_type_id, a.attribute_key, a.index_status
    from mdm.ddm_entity_type_attribute a
    join mdm._is_live(a) live on live
    where (a.entity_type_id, a.attribute_key) > (c_after_type, c_after_key)
    order by a.entity_type_id, a.attribute_key
    limit c_limit) b;
  perform mdm._save_position('attributes', jsonb_build_object('type', v_type_ids[c_limit], 'key', v_keys[c_limit]));

  with suspects as materialized (
    select b.type_id, b.key
    from unnest(v_type_ids, v_keys, v_are_building) b (type_id, key, is_building)
    where b.is_building
    union
    select mdm._uuid_of(j.payload ->> 'entity_type_id'), j.payload ->> 'attribute_key'
    from mdm.aa_job j
    where j.id = any (v_dead.o_ids)),
  abandoned as materialized (
    select s.type_id, s.key
    from suspects s
    cross join lateral (
      select
      from mdm.ddm_entity_type_attribute h
      join mdm._is_live(h) live on live
      where h.entity_type_id = s.type_id
        and h.attribute_key = s.key
        and h.index_status = 'building'
        and concat(h.entity_type_id, h.attribute_key) not in (
          select concat(o.payload ->> 'entity_type_id', o.payload ->> 'attribute_key')
          from mdm._open_payloads('index_sync') o (payload))
      for no key update skip locked) l)
  update mdm.ddm_entity_type_attribute a
  set index_status = 'failed',
    index_error = coalesce(a.index_error, 'the index job ended without a result')
  from abandoned b
  where a.entity_type_id = b.type_id
    and a.attribute_key = b.key
    and a.index_status = 'building';
  get diagnostics v_count = row_count;
  return greatest(v_count, v_dead.o_min_result);
end
$$;

-- Marks a batch of types whose GIN index is building without a job as failed. Returns their number, or at least 500 if
-- more dead jobs are waiting.
create or replace function mdm._settle_gin_indexes()
returns int
language plpgsql
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_limit constant int := 1000;
  c_after constant uuid := coalesce(
    (mdm._read_position('types') ->> 'id')::uuid, '00000000-0000-0000-0000-000000000000');
  v_dead record;
  v_ids uuid[];
  v_last_id uuid;
  v_count int;
begin
  v_dead := mdm._take_dead_jobs('gin_backfill');
  select array_agg(b.id) filter (where b.gin_index_status = 'building'), (array_agg(b.id))[c_limit]
  into v_ids, v_last_id
  from (
    select t.id, t.gin_index_status
    from mdm.ddm_entity_type t
    where t.id > c_after
    order by t.id
    limit c_limit) b;
  perform mdm._save_position('types', jsonb_build_object('id', v_last_id));

  -- The type of a dead job that has only the key waits for its round.
  v_ids := v_ids
    || array(select mdm._uuid_of(j.payload ->> 'entity_type_id') from mdm.aa_job j where j.id = any (v_dead.o_ids));
  with busy as materialized (
    select coalesce(mdm._uuid_of(o.payload ->> 'entity_type_id')::text, o.payload ->> 'type_key', '') as name
    from mdm._open_payloads('gin_backfill') o (payload))
  update mdm.ddm_entity_type t
  set gin_index_status = 'failed'
  where t.id = any (array(
    select h.id
    from mdm.ddm_entity_type h
    where h.id = any (v_ids)
      and h.gin_index_status = 'building'
      and h.id::text not in (select b.name from busy b)
      and h.type_key not in (select b.name from busy b)
    for no key update skip locked));
  get diagnostics v_count = row_count;
  return greatest(v_count, v_dead.o_min_result);
end
$$;
