-- Tells a first installation beside other people's tables which of them it uses, and which stand-ins it creates.
-- Otherwise nobody would notice that a table with another name, such as an audit log, is ignored.
do $$
declare
  c_our_names constant text[] := regexp_split_to_array(
    concat(current_setting('mdm.objects_of_engine'), current_setting('mdm.objects_of_kinds', true)), '[[:space:];]+');
  v_used text;
  v_created text;
begin
  if to_regprocedure('mdm.job_schema_version()') is not null
    and (current_setting('mdm.has_kinds')::boolean or not current_setting('mdm.with_kinds')::boolean)
  then
    return;
  end if;
  select string_agg(distinct t.name, ', ' order by t.name) filter (where not (p -> 'is_stand_in')::boolean),
    string_agg(distinct t.name, ', ' order by t.name) filter (where p is null)
  into v_used, v_created
  from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e
  cross join lateral (select e ->> 'table') t (name)
  left join jsonb_array_elements(current_setting('mdm.platform')::jsonb) p on p ->> 'table' = t.name;
  if v_used is null and (v_created is null or not exists (
    select
    from pg_catalog.pg_class c
    where c.relnamespace = to_regnamespace('mdm')
      and c.relkind in ('r', 'p', 'v', 'm', 'f')
      and c.relname <> all (c_our_names)
      and c.relname !~ '^(aa_job|_?yoyo)_'))
  then
    return;
  end if;
  raise warning 'mdm jobs uses %. It creates %',
    coalesce('these tables of the platform: ' || v_used, 'none of the other tables in schema mdm'),
    coalesce('empty stand-ins for these: ' || v_created, 'no stand-ins')
    using hint = case when v_created is null then 'The platform has every table that mdm jobs needs.'
      else 'If the platform keeps any of that data under another name, mdm jobs ignores it until you connect the two. '
        'See "Use your platform''s own tables" in the manual.' end;
end
$$;
