-- Gives our private routines the comment "Private.", because their descriptions are in the sources. That also replaces
-- the description of an earlier release, and the mark of a superseded routine that this release has loaded again.
-- The few that other roles call, or that are triggers on a platform's table, keep a comment of their own.
--
-- The routines come from the inventory: without roles, the application's functions have our owner too.
do $$
declare
  c_objects constant text := concat_ws(';', current_setting('mdm.objects_of_engine'),
    case when current_setting('mdm.with_kinds')::boolean then current_setting('mdm.objects_of_kinds') end);
  v_routine regprocedure;
begin
  for v_routine in
    select p.oid
    from string_to_table(c_objects, ';') o (text)
    cross join lateral regexp_split_to_array(btrim(o.text, ' ' || chr(10) || chr(13)), '[[:space:]]+') w (words)
    join pg_catalog.pg_proc p on p.pronamespace = 'mdm'::regnamespace and p.proname = w.words[2]::name
    where w.words[1] = 'routine'
      and starts_with(w.words[2], '_')
      and w.words[4:] = array(
        select t.typname::text
        from unnest(p.proargtypes::oid[]) with ordinality u (type, place)
        join pg_catalog.pg_type t on t.oid = u.type
        order by u.place)
      and p.proowner = mdm._owner()
      and coalesce(obj_description(p.oid, 'pg_proc') ~ '[.] Private[.]$|^Superseded by mdm[.]', true)
  loop
    execute format('comment on routine %s is %L', v_routine, 'Private.');
  end loop;
end
$$;
