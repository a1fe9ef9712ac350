-- Before 0.18.0, the triggers on types and attributes fired only for some columns, and so missed a soft deletion. This
-- removes their column lists wherever they still exist, also on a table behind a view.
-- A table without deleted_at loses nothing yet if that fails, so it gets no warning.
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
    array_agg(s.statement order by t.oid) filter (where a.attnum is not null and not p.may_replace),
    array_agg(s.statement order by t.oid) filter (where a.attnum is not null)
  into v_statements, v_warnings, v_needed
  from pg_catalog.pg_trigger t
  join pg_catalog.pg_class c on c.oid = t.tgrelid
  join pg_catalog.pg_proc f on f.oid = t.tgfoid
  left join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = 'deleted_at'
  cross join regexp_replace(pg_get_triggerdef(t.oid), '^CREATE (.*? UPDATE) OF .*? ON ', E'CREATE OR REPLACE \\1 ON ')
    s (statement)
  cross join lateral (
    select case when pg_get_userbyid(c.relowner) = 'mdm_platform' then 'mdm_platform' else c_role end) r (name)
  -- Replacing a trigger would reset when it fires.
  cross join lateral (
    select t.tgenabled = 'O'
      and has_table_privilege(r.name, c.oid, 'trigger')
      and has_function_privilege(r.name, f.oid, 'execute')) p (may_replace)
  where f.pronamespace = 'mdm'::regnamespace
    and f.proname in ('enqueue_gin_backfill', 'enqueue_index_sync')
    and t.tgparentid = 0
    and t.tgconstraint = 0
    and t.tgenabled <> 'D'
    and cardinality(t.tgattr::int2[]) > 0
    and (a.attnum = any (t.tgattr::int2[])) is not true;

  if v_statements is not null then
    begin
      -- One attempt for both tables, so that a writer who holds one is never kept waiting for the other.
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
    raise warning 'deleting or restoring an entity type or attribute does not yet update its indexes and search vectors'
      using hint = 'As the owner of the tables, with EXECUTE on these functions, run: '
        || array_to_string(v_warnings, '; ');
  end if;
end
$$;
