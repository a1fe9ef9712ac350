-- Names the platform's triggers that a reindex would fire, because they may take a new search vector for an edit. Only
-- their owner knows whether that does harm, so this is no obstacle.
do $$
declare
  c_on_update constant int := 16;  -- a bit of tgtype
  c_for_each_row constant int := 1;
  v_triggers text;
begin
  select string_agg(format('%I on %s.%I', t.tgname, c.relnamespace::regnamespace, c.relname), ', ' order by t.tgname)
  into v_triggers
  from pg_catalog.pg_trigger t
  join pg_catalog.pg_class c on c.oid = t.tgrelid
  join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = 'search_vector'
  join pg_catalog.pg_proc p on p.oid = t.tgfoid
  where (c.oid = 'mdm.ddm_entity'::regclass
      or pg_partition_root(c.oid) = 'mdm.ddm_entity'::regclass and t.tgtype & c_for_each_row <> 0)
    and t.tgparentid = 0
    and t.tgtype & c_on_update <> 0
    and t.tgenabled in ('O', 'A')
    and t.tgqual is null
    and (cardinality(t.tgattr::int2[]) = 0 or a.attnum = any (t.tgattr::int2[]))
    and p.oid <> 'mdm._set_search_vector()'::regprocedure
    -- PostgreSQL's own functions, such as those of foreign keys, record nothing.
    and p.pronamespace <> 'pg_catalog'::regnamespace;
  if v_triggers is not null then
    raise warning 'a reindex changes only search_vector, but fires these update triggers: %', v_triggers
      using hint = 'If a trigger records versions or sends events, limit it with "update of <columns>" or a WHEN '
        'condition. See docs/built-in-jobs/platform-tables.md#keep-a-reindex-out-of-your-history.';
  end if;
end
$$;
