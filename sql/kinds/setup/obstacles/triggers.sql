-- Finds what keeps a first installation from creating our triggers on the platform's tables. A row trigger is also
-- created on each partition.
do $add$ begin perform set_config('mdm.checks_of_kinds', current_setting('mdm.checks_of_kinds') || $check$

do $$
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    select e -> 'kinds' as kinds, f.problem, array[f.cure] as cure, 'always' as stops
    from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
    join pg_catalog.pg_class c
      on c.oid = (e ->> 'oid')::oid or c.oid in (select p.relid from pg_partition_tree((e ->> 'oid')::oid) p)
    cross join lateral format('%s.%I', c.relnamespace::regnamespace, c.relname) t (name)
    cross join lateral (
      select format('%s belongs to %s, and %I may not create the trigger %s on it.',
          t.name, c.relowner::regrole, current_user, e ->> 'trigger'),
        format('grant trigger on %s to %I;', t.name, current_user)
      where not has_table_privilege(c.oid, 'trigger')
      union all
      select format('trigger %I on %s has a name reserved for mdm jobs. Rename it, or drop it if it only enqueued '
          'your old jobs.', g.tgname, t.name),
        format('alter trigger %I on %s rename to %I;', g.tgname, t.name, 'platform_' || g.tgname)
      from pg_catalog.pg_trigger g
      where g.tgrelid = c.oid and g.tgname = e ->> 'trigger' and g.tgparentid = 0) f (problem, cure)
    where not current_setting('mdm.has_kinds')::boolean
      and e ? 'trigger'
      and not (e -> 'is_stand_in')::boolean
      and c.relkind in ('r', 'p')
    order by f.problem) o;
end
$$;

$check$, false); end $add$;
