-- Removes the column lists that earlier releases gave our triggers, also on a table behind a view. A list blocks
-- changes of its columns' types, and those on types and attributes missed a soft deletion.
-- A list on imports or attachments that lacks one of our columns is the platform's own choice, and stays. If the
-- replacement fails, a stand-in without deleted_at loses nothing, so it gets no warning.
do $$
declare
  c_role constant name := current_user;
  c_timeout constant text := current_setting('lock_timeout');
  v_statements text;
  v_warnings text[];
  v_needed text[];
begin
  select string_agg(format('call pg_temp.act_as(%L); %s;', r.name, s.statement), ' ' order by t.oid)
      filter (where p.may_replace),
    array_agg(s.statement order by t.oid) filter (where p.is_needed and not p.may_replace),
    array_agg(s.statement order by t.oid) filter (where p.is_needed)
  into v_statements, v_warnings, v_needed
  from pg_catalog.pg_trigger t
  join pg_catalog.pg_class c on c.oid = t.tgrelid
  join pg_catalog.pg_proc f on f.oid = t.tgfoid
  join (values
    ('enqueue_gin_backfill', '{}'::name[]), ('enqueue_index_sync', '{}'), ('enqueue_bulk_import', '{status}'),
    ('enqueue_virus_scan', '{virus_scan_status, storage_key, size_bytes}')) o (name, columns) on o.name = f.proname
  left join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = 'deleted_at'
  cross join regexp_replace(pg_get_triggerdef(t.oid), '^CREATE (.*? UPDATE) OF .*? ON ', E'CREATE OR REPLACE \\1 ON ')
    s (statement)
  cross join lateral (
    select case when pg_get_userbyid(c.relowner) = 'mdm_platform' then 'mdm_platform' else c_role end) r (name)
  -- Replacing a trigger would reset when it fires.
  cross join lateral (
    select t.tgenabled = 'O'
      and has_table_privilege(r.name, c.oid, 'trigger')
      and has_function_privilege(r.name, f.oid, 'execute'),
      a.attnum is not null or r.name <> 'mdm_platform') p (may_replace, is_needed)
  where f.pronamespace = 'mdm'::regnamespace
    and t.tgparentid = 0
    and t.tgconstraint = 0
    and t.tgenabled <> 'D'
    and cardinality(t.tgattr::int2[]) > 0
    and o.columns <@ array(
      select l.attname from pg_catalog.pg_attribute l where l.attrelid = c.oid and l.attnum = any (t.tgattr::int2[]));

  if v_statements is not null then
    begin
      -- One attempt for all tables, so that a writer who holds one is never kept waiting for another.
      set local lock_timeout = '3s';
      call pg_temp.run_with_retries(v_statements);
      call pg_temp.act_as(c_role);
      perform set_config('lock_timeout', c_timeout, true);
    exception
      when lock_not_available or insufficient_privilege then
        v_warnings := v_needed;
    end;
  end if;
  if v_warnings is not null then
    raise warning 'some of our triggers still list columns, so they block changes of those columns'' types, and may '
      'miss that you are deleting or restoring an entity type or attribute'
      using hint = 'As the owner of the tables, with EXECUTE on these functions, run: '
        || array_to_string(v_warnings, '; ');
  end if;
end
$$;
