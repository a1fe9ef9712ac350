-- From a claimed index job to its DDL and status.

-- A claimed index_sync or gin_backfill (S2.7, S2.8): what it is about, and which index is wanted there now. The payload only names
-- the place; what is wanted is read from the platform's tables each time, so that a toggle back and forth needs no order of jobs.
create or replace function mdm._index_job(
  p_job_id bigint,
  p_lease_no bigint,
  out job_kind text,
  out is_last boolean,
  out entity_type_id uuid,
  out key text,
  out index_name text,
  out definition text)
returns record
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job := mdm._claimed_job(p_job_id, p_lease_no, '{index_sync,gin_backfill}');
  v_key_name text := case v_job.job_kind when 'index_sync' then 'attribute_key' else 'type_key' end;
begin
  job_kind := v_job.job_kind;
  is_last := v_job.attempts >= v_job.max_attempts;
  key := v_job.payload ->> v_key_name;
  entity_type_id := mdm._uuid_of(v_job.payload ->> 'entity_type_id');
  if coalesce(key, '') = '' or (job_kind = 'index_sync' and entity_type_id is null) then
    perform mdm._refuse('MJ005', format('the payload of %s names no %s', job_kind, v_key_name),
      format('payload: %s', left(v_job.payload::text, 200)),
      case job_kind when 'index_sync' then 'Pass {"entity_type_id": "<uuid>", "attribute_key": "<key>"}.'
        else 'Pass {"type_key": "<key>"}.' end);
  end if;
  if job_kind = 'index_sync' then
    select i.index_name, i.definition into index_name, definition from mdm._attribute_index(entity_type_id, key) i;
  else
    select i.index_name, i.definition into index_name, definition from mdm._gin_index(key) i;
  end if;
end
$$;

comment on function mdm._index_job(bigint, bigint) is
  'Checks lease and payload of a claimed index job and says which index is wanted (definition NULL = none) and whether this is the last attempt. MJ001, MJ005. Private.';

-- The next DDL that brings an index to what is wanted (S2.7, S2.8): the drift check before a build. What is there counts only when
-- it is valid and defined as wanted; an index of ours in the way is dropped first. Ours are marked by a comment: what somebody made by hand is never
-- dropped. Runs under the lock of mdm.lock_index_builds, so that an invalid index is the leftover of a build that failed, and no build of ours in progress.
create or replace function mdm._index_ddl(p_index_name text, p_definition text, p_is_building boolean)
returns table (statement text, is_build boolean)
language plpgsql
-- pg_get_indexdef prints names and strings as these say
set search_path = pg_catalog, pg_temp
set standard_conforming_strings = on
set quote_all_identifiers = off
as $$
declare
  c_mark constant text := 'Made by mdm jobs.';
  v_mark text := format('comment on index mdm.%I is %L', p_index_name, c_mark);
  v_index record;
begin
  select pg_catalog.pg_get_indexdef(i.indexrelid) = p_definition as fits, i.indisvalid and i.indisready as is_valid,
    coalesce(pg_catalog.obj_description(i.indexrelid, 'pg_class') = c_mark, false) as is_ours
  into v_index
  from pg_catalog.pg_index i
  join pg_catalog.pg_class c on c.oid = i.indexrelid
  where c.relnamespace = 'mdm'::regnamespace
    and c.relname = p_index_name
    and i.indrelid = 'mdm.ddm_entity'::regclass;
  if not found and p_definition is not null then
    -- without statistics of the expression the planner would guess
    return query values
      (regexp_replace(p_definition, '^CREATE INDEX ', 'create index concurrently '), true),
      (v_mark, false),
      ('analyze mdm.ddm_entity', false);
  elsif not v_index.is_valid and exists (
    select
    from pg_catalog.pg_stat_progress_create_index b
    where b.datname = current_database()
      and coalesce(b.relid, 'mdm.ddm_entity'::regclass) = 'mdm.ddm_entity'::regclass)
  then
    perform mdm._refuse('55P03', format('somebody is building mdm.%I by hand', p_index_name), null, 'Try again when it is built.');
  elsif not v_index.is_valid or (v_index.is_ours and v_index.fits is not true) then
    return query values (format('drop index concurrently if exists mdm.%I', p_index_name), false);
  elsif v_index.fits and not v_index.is_ours and p_is_building then
    -- the runner died between the build and the mark
    return query values (v_mark, false);
  elsif not v_index.fits then
    perform mdm._refuse('MJ004', format('there is another index mdm.%I, made by hand', p_index_name), null, 'Drop or rename it, then replay the job.');
  end if;
end
$$;

comment on function mdm._index_ddl(text, text, boolean) is
  'Returns the next statements that make an index match p_definition (NULL: drop it). Errors: MJ004 a manually created index has the '
  'name, 55P03 manual build in progress. Private.';

-- Writes where an index stands onto the attribute (S2.7) or the type (S2.8); nothing where that is gone or says so already.
create or replace function mdm._set_index_status(
  p_job_kind text,
  p_entity_type_id uuid,
  p_key text,
  p_status mdm.index_status,
  p_error text)
returns void
language plpgsql
as $$
begin
  if p_job_kind = 'index_sync' then
    update mdm.ddm_entity_type_attribute a
    set index_status = p_status,
      index_error = p_error
    where a.entity_type_id = p_entity_type_id
      and a.attribute_key = p_key
      and (a.index_status, a.index_error) is distinct from (p_status, p_error);
  else
    update mdm.ddm_entity_type t
    set gin_index_status = p_status
    where t.type_key = p_key
      and t.gin_index_status <> p_status;
  end if;
end
$$;

comment on function mdm._set_index_status(text, uuid, text, mdm.index_status, text) is
  'Sets index_status and index_error of an attribute, or gin_index_status of a type, where they differ. Private.';
