-- Finds the privileges on the schema and the platform's objects that we lack, and that the installer may not grant.
do $$
declare
  c_owner constant name := current_setting('mdm.owner');
  c_uses_roles constant boolean := to_regprocedure('mdm._no_roles()') is null;
  c_is_doctor constant boolean := current_setting('mdm.is_doctor', true) is not distinct from 'on';
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    with on_table as (
      select e -> 'kinds' as kinds, c_owner as role, (e ->> 'oid')::oid as relation, p.privilege,
        case p.privilege when 'update' then u.columns else '{}' end as columns
      from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
      join unnest('{select, insert, update, delete}'::text[]) p (privilege) on p.privilege = 'select' or e ? p.privilege
      -- A grant on a missing column would fail.
      cross join lateral (
        select array(
          select n.name
          from jsonb_array_elements_text(e -> 'update') n (name)
          where exists (
              select from pg_catalog.pg_attribute a where a.attrelid = (e ->> 'oid')::oid and a.attname = n.name)
            or current_setting('mdm.obstacles')::jsonb
              @> jsonb_build_array(jsonb_build_object('adds', format('%s.%s', e ->> 'table', n.name))))) u (columns)
      where e ? 'table' and not e ? 'optional' and not (e -> 'is_stand_in')::boolean
        and (p.privilege <> 'update' or e -> 'update' = '[]' or u.columns <> '{}')
      union all
      select e -> 'kinds', case when c_uses_roles then 'mdm_platform' else c_owner end, to_regclass('mdm.' || r.name),
        'references', '{}'
      from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e
      cross join lateral jsonb_array_elements_text(e -> 'references') r (name)
      where to_regclass('mdm.' || (e ->> 'table')) is null),
    lacking as (
      select t.kinds, t.role, format('mdm.%I', c.relname) as object, c.relowner as owner,
        t.privilege || coalesce(' (' || nullif(array_to_string(t.columns, ', '), '') || ')', '') as privilege,
        'always' as stops
      from on_table t
      join pg_catalog.pg_class c on c.oid = t.relation
      -- Either the role has it, or the installer may grant it.
      where not exists (
        select
        from (
          values (to_regrole(quote_ident(t.role))::oid, t.privilege),
            (case when not c_is_doctor then to_regrole(quote_ident(current_user)) end,
              t.privilege || ' with grant option')) h (role, privilege)
        where has_table_privilege(h.role, c.oid, h.privilege)
          or (
            select bool_and(coalesce(has_column_privilege(h.role, c.oid, a.attnum, h.privilege), false))
            from unnest(t.columns) n (name)
            left join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = n.name))
      union all
      -- A security invoker reads its tables as our owner. The installer grants only on the view itself.
      select t.kinds, t.role, format('%s.%I', b.relnamespace::regnamespace, b.relname), b.relowner, t.privilege,
        'installation'
      from on_table t
      join pg_catalog.pg_class v on v.oid = t.relation and v.relkind = 'v'
      join pg_options_to_table(v.reloptions) o
        on case when o.option_name = 'security_invoker' then o.option_value::boolean end
      join pg_catalog.pg_class b on b.oid <> v.oid and b.relkind <> 'S' and b.oid in (
        select d.refobjid
        from pg_catalog.pg_rewrite r
        join pg_catalog.pg_depend d on d.classid = r.tableoid and d.objid = r.oid and d.refclassid = v.tableoid
        where r.ev_class = v.oid)
      where t.privilege = 'select'
        and has_any_column_privilege(to_regrole(quote_ident(t.role)), b.oid, 'select') is not true
      union all
      select e -> 'kinds', c_owner, format('sequence %s.%I', c.relnamespace::regnamespace, c.relname), c.relowner,
        'usage', 'installation'
      from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
      cross join lateral jsonb_array_elements_text(e -> 'sequences') s (oid)
      join pg_catalog.pg_class c on c.oid = s.oid::oid
      where has_sequence_privilege(to_regrole(quote_ident(c_owner)), s.oid::oid, 'usage, update') is not true
        and (c_is_doctor
          or not has_sequence_privilege(s.oid::oid, 'usage with grant option')
          or not has_schema_privilege(c.relnamespace, 'usage'))
      union all
      select s.kinds::jsonb, r.role, 'schema mdm', n.nspowner, s.privilege, 'always'
      from (
        values (null, 'usage', '{mdm_owner, mdm_platform, mdm_entity_owner}'),
          (null, 'usage', '{mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer}'),
          (null, 'create', '{mdm_owner, mdm_platform}'),
          ('[]', 'create', '{mdm_entity_owner}')) s (kinds, privilege, roles)
      cross join lateral unnest(s.roles::name[]) r (role)
      join pg_catalog.pg_namespace n on n.nspname = 'mdm'
      where c_uses_roles
        -- An installation has had these, and an adoption has its own check.
        and case when s.kinds is null then to_regprocedure('mdm.job_schema_version()') is null
          else current_setting('mdm.with_kinds')::boolean and not current_setting('mdm.has_kinds')::boolean end
        and not coalesce(has_schema_privilege(to_regrole(r.role), n.oid, s.privilege), false)
        and not has_schema_privilege(n.oid, s.privilege || ' with grant option')),
    statement as (
      select l.kinds, l.object, l.owner, l.privilege, l.stops,
        format('grant %s on %s to %s;', l.privilege, l.object,
          string_agg(distinct quote_ident(l.role), ', ' order by quote_ident(l.role))) as text
      from lacking l
      group by l.kinds, l.object, l.owner, l.privilege, l.stops)
    select s.kinds,
      case when c_is_doctor or pg_has_role(s.owner, 'usage')
        then format('mdm jobs lacks privileges on %s.', s.object)
        else format('%s belongs to %s, and %I may not grant the privileges on it that mdm jobs needs.',
          s.object, s.owner::regrole, current_user)
      end as problem,
      array_agg(s.text order by s.text) as cure, s.stops
    from statement s
    group by s.kinds, s.object, s.owner, s.stops
    order by s.object) o;
end
$$;
