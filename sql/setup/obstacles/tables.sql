-- Finds tables of the platform that lack a unique index, and views that cannot take the place of their table.
do $$
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    with needed_key as (
      select e -> 'kinds' as kinds, (e ->> 'oid')::oid as relation,
        array(select jsonb_array_elements_text(u -> 'columns')) as columns, u ->> 'where' as predicate,
        null as referrer
      from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
      cross join lateral jsonb_array_elements(e -> 'unique') u
      union all
      select e -> 'kinds', to_regclass('mdm.' || r.name), '{id}', null, e ->> 'table'
      from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e
      cross join lateral jsonb_array_elements_text(e -> 'references') r (name)
      where to_regclass('mdm.' || (e ->> 'table')) is null)
    select k.kinds,
      case
        when c.relkind not in ('r', 'p') then format(
          'mdm.%s is not a table, so the stand-in for mdm.%s cannot have a foreign key to it. Provide mdm.%2$s too.',
          c.relname, k.referrer)
        else format('table mdm.%s lacks a unique index on (%s)%s.', c.relname, array_to_string(k.columns, ', '),
          case when k.predicate is null then ', for all rows' end)
      end as problem,
      case when c.relkind = 'r' then array[format('create unique index concurrently on mdm.%I (%s)%s;',
        c.relname, array_to_string(k.columns, ', '), ' where ' || lower(k.predicate))] end as cure,
      case when k.referrer is null then 'installation' else 'always' end as stops
    from needed_key k
    join pg_catalog.pg_class c on c.oid = k.relation
    -- ON CONFLICT on a view uses the index of the table behind it.
    where (c.relkind in ('r', 'p') or k.referrer is not null)
      and not exists (
        select
        from pg_catalog.pg_index i
        where i.indrelid = c.oid
          and i.indisunique and i.indisvalid and i.indimmediate
          and i.indnkeyatts = cardinality(k.columns)
          and k.columns <@ array(
            select a.attname::text
            from pg_catalog.pg_attribute a
            where a.attrelid = c.oid and a.attnum = any (i.indkey[:i.indnkeyatts - 1]))
          and (i.indpred is null or pg_get_expr(i.indpred, c.oid) = format('(%s)', k.predicate)))
    union all
    select e -> 'kinds',
      format('mdm.%s does not allow %s. Make it a simple view of one table, or give it an INSTEAD OF trigger.',
        e ->> 'table', upper(w.command)),
      null, case when e ? 'optional' then 'never' else 'installation' end
    from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
    join (values ('update', 4), ('insert', 8), ('delete', 16)) w (command, flag) on e ? w.command
    where pg_relation_is_updatable((e ->> 'oid')::oid, true) & w.flag = 0) o;
end
$$;
