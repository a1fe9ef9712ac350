-- Names the platform's functions for search vectors whose body has no quotes. PostgreSQL stores such a body with the
-- row type of ddm_entity, and its newer minor releases then refuse most changes of that table. Only the platform may
-- rewrite its function, so this is a warning.
-- `jobrunner doctor` runs this file as any login, and reads the findings from mdm.blocking_functions.
do $$
declare
  c_remedy constant text := 'Have its owner put the body in quotes, with CREATE OR REPLACE, which keeps a '
    'registration: see docs/built-in-jobs/reindexing.md#use-your-own-search-vectors';
  v_findings jsonb;
  v_problem text;
begin
  select coalesce(jsonb_object_agg(f.problem, c_remedy), '{}')
  into v_findings
  from pg_catalog.pg_class c
  join pg_catalog.pg_proc p on p.proargtypes[0] = c.reltype
  cross join format('function %s.%I has a body without quotes, so PostgreSQL can refuse to change a column''s type in '
    'mdm.ddm_entity, or to add a column with a default', p.pronamespace::regnamespace, p.proname) f (problem)
  where c.relnamespace = to_regnamespace('mdm')
    and c.relname = 'ddm_entity'
    and p.prorettype = 'pg_catalog.tsvector'::regtype
    and p.prosqlbody is not null
    and p.proname <> '_search_vector';
  perform set_config('mdm.blocking_functions', v_findings::text, true);
  if current_setting('mdm.is_doctor', true) is distinct from 'on' then
    for v_problem in select jsonb_object_keys(v_findings) loop
      raise warning '%', v_problem using hint = c_remedy || '.';
    end loop;
  end if;
end
$$;
