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
