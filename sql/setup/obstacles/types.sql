-- Finds enums of the platform that lack labels, and types that should be enums.
do $$
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    select e -> 'kinds' as kinds,
      case
        when t.typtype <> 'e' then format('type mdm.%s is not an enum. Rename it.', t.typname)
        else concat(
          format('enum mdm.%s lacks %s', t.typname, array_to_string(m.labels, ', ')),
          ', needed only for ' || (e ->> 'optional'),
          case when a.is_ours_to_add
            then format(', and only its owner %s may add labels', t.typowner::regrole) end, '.')
      end as problem,
      case when t.typtype = 'e'
        then array(select format('alter type mdm.%I add value if not exists %L;', t.typname, l) from unnest(m.labels) l)
      end as cure,
      case when t.typtype <> 'e'
        then format('alter type mdm.%I rename to %I;', t.typname, 'platform_' || t.typname) end as example,
      case when e ? 'optional' then 'never' else 'installation' end as stops
    from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
    join pg_catalog.pg_type t on t.oid = (e ->> 'oid')::oid
    cross join lateral (
      select array(
        select l
        from jsonb_array_elements_text(e -> 'labels') l
        where not exists (select from pg_catalog.pg_enum n where n.enumtypid = t.oid and n.enumlabel = l))) m (labels)
    cross join lateral (
      select e ? 'added_by' and e ->> 'added_by' <> all (current_setting('mdm.applied')::text[])
        and current_setting('mdm.is_doctor', true) is distinct from 'on') a (is_ours_to_add)
    where e ? 'type'
      and cardinality(m.labels) > 0
      and not (t.typtype = 'e' and a.is_ours_to_add
        and ((e -> 'is_stand_in')::boolean or pg_has_role(t.typowner, 'usage')))) o;
end
$$;
