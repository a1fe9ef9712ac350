-- Shows all obstacles in one message, grouped by kind. It is an error if any of them stops this run, else a warning.
-- Many tools show only the message, so that has the whole report.
do $$
declare
  c_line constant text := chr(10);
  c_engine_is_new constant boolean := to_regprocedure('mdm.job_schema_version()') is null;
  c_kinds_are_new constant boolean := not current_setting('mdm.has_kinds')::boolean;
  c_may_plan constant boolean := c_engine_is_new and current_setting('mdm.with_kinds')::boolean
    and to_regclass('mdm.aa_job') is null and to_regclass('mdm.platform_aa_job') is null
    and current_setting('mdm.platform')::jsonb @> '[{"table": "aa_tenant", "is_stand_in": false}]';
  v_stopping bigint;
  v_stops_kinds boolean;
  v_stops_engine boolean;
  v_list text;
  v_sql text;
begin
  with found as (
    select o.place, o.value ->> 'problem' as problem, nullif(o.value -> 'kinds', 'null') as kinds,
      case o.value ->> 'stops'
        when 'always' then true
        when 'never' then false
        when 'installation' then case when o.value ->> 'kinds' is null then c_engine_is_new else c_kinds_are_new end
      end as stops
    from jsonb_array_elements(current_setting('mdm.obstacles')::jsonb) with ordinality o (value, place)),
  merged as (
    select f.problem, min(f.place) as place, bool_or(f.stops) as stops, bool_or(f.kinds is null) as is_of_engine,
      string_agg(distinct k.name, ', ' order by k.name) as kinds
    from found f
    left join lateral jsonb_array_elements_text(f.kinds) k (name) on true
    group by f.problem),
  section as (
    select case when m.is_of_engine then 'The engine' else coalesce(m.kinds, 'All built-in kinds') end as heading,
      m.is_of_engine, count(*) filter (where m.stops) as stopping,
      string_agg(l.text, '' order by not m.stops, m.place) as lines
    from merged m
    cross join lateral concat(c_line, '  - ',
      case when not m.stops and exists (select from merged s where s.stops) then 'Only a warning: ' end, m.problem
    ) l (text)
    group by 1, 2)
  select sum(s.stopping), bool_or(s.stopping > 0 and s.is_of_engine), bool_or(s.stopping > 0 and not s.is_of_engine),
    string_agg(concat(c_line, s.heading, ':', s.lines), '' order by not s.is_of_engine, s.heading collate ucs_basic)
  into v_stopping, v_stops_engine, v_stops_kinds, v_list
  from section s;
  if v_list is null then
    return;
  end if;

  select string_agg(c_line || '  ' || s.text, '' order by s.place)
  into v_sql
  from (
    select c.text, min(array[o.place, c.place]) as place
    from jsonb_array_elements(current_setting('mdm.obstacles')::jsonb) with ordinality o (value, place)
    cross join lateral jsonb_array_elements_text(nullif(o.value -> 'cure', 'null')) with ordinality c (text, place)
    group by c.text) s;
  -- The refusal also takes back the roles that this run has created.
  select concat(string_agg(format('%s  create role %I nologin;', c_line, r.name), '' order by r.name), v_sql)
  into v_sql
  from string_to_table(current_setting('mdm.new_roles', true), ' ') r (name)
  where v_stopping > 0 and v_sql ~ format(' %s[ ,;]', r.name);
  v_list := concat(v_list, c_line,
    'Review this SQL, and have the owners of the objects run it:' || nullif(v_sql, '') || c_line);

  if v_stopping = 0 then
    raise warning 'schema mdm does not have all that mdm jobs needs:%', v_list || 'This does not stop the installer'
      using hint = 'Until it is fixed, the calls and jobs concerned may fail.';
    return;
  end if;
  raise exception 'schema mdm has % % for mdm jobs:%', v_stopping,
    case v_stopping when 1 then 'obstacle' else 'obstacles' end, v_list || 'Nothing was changed'
    using errcode = 'object_not_in_prerequisite_state',
      hint = concat('Remove the obstacles, and try again.', case when c_may_plan then
        ' `jobrunner migrate --plan` writes a migration for all of them: see docs/built-in-jobs/new-platform.md.' end,
        case when v_stops_kinds and c_kinds_are_new then concat(
        ' The built-in kinds are installed all or none. Meanwhile, `jobrunner migrate --engine` (psql: -f '
        'sql/engine.sql) installs the engine alone',
        case when v_stops_engine then ', once its own obstacles are gone' end, '.') end);
end
$$;
