-- The rule that decides whether row-level security keeps a role from any rows of a table. It is the text of a query,
-- because the installer needs it before it may create a function, and `migrate --check` on a standby cannot create any.
-- base/tenants/_hidden_rows.sql makes a function of it.
--
-- Its parameters are the table (regclass), the role (name), which need not exist yet, and the commands (text[]) among
-- select, insert, update and delete. It returns a problem and a remedy for each change that the platform must make.
-- The remedy is SQL only if it cannot show the application's own roles more rows, and otherwise says what is needed.
--
-- Only the expression `true` counts as letting every row through. Any other may depend on a setting, on the data or on
-- the reader of a view. Setting row_security to off would be no test, because it fails even under such a policy.
set local mdm.hidden_rows_query = $query$
  -- A view reads its tables as its owner, unless it is a security invoker. The policies of partitions do not apply to
  -- queries of their parent.
  with recursive used (id, reader, invoker_view) as (
    select $1::oid, $2::name, null::regclass
    union
    select d.refobjid, case when i.is_invoker then $2::name else pg_get_userbyid(v.relowner) end,
      case when i.is_invoker then v.oid::regclass end
    from used u
    cross join lateral (select c.* from pg_catalog.pg_class c where c.oid = u.id and c.relkind = 'v' offset 0) v
    join pg_catalog.pg_rewrite w on w.ev_class = v.oid
    join pg_catalog.pg_depend d
      on d.classid = w.tableoid and d.objid = w.oid and d.refclassid = 'pg_catalog.pg_class'::regclass
    cross join lateral (
      select exists (
        select
        from pg_options_to_table(v.reloptions) o
        where case when o.option_name = 'security_invoker' then o.option_value::boolean end)) i (is_invoker)
    where d.refobjid <> v.oid),
  secured as materialized (
    select c.oid as id, format('%s.%I', c.relnamespace::regnamespace, c.relname) as name, u.reader, u.invoker_view,
      r.oid as role_id,
      coalesce(r.rolsuper or r.rolbypassrls or not c.relforcerowsecurity and pg_has_role(r.oid, c.relowner, 'usage'),
        false) as is_exempt
    from used u
    cross join lateral (select a.* from pg_catalog.pg_class a where a.oid = u.id and a.relrowsecurity offset 0) c
    left join lateral (select a.* from pg_catalog.pg_roles a where a.rolname = u.reader offset 0) r on true),
  -- USING selects the existing rows, and WITH CHECK, or else USING, admits the new ones.
  clause as (
    select s.id, s.name, s.reader, bool_or(p.polpermissive and p.expression = 'true') as is_open,
      array_agg(p.polname) filter (where not p.polpermissive and p.expression <> 'true') as restrictions
    from secured s
    join (values
      ('select', 'r', false), ('insert', 'a', true), ('update', 'w', false), ('update', 'w', true),
      ('delete', 'd', false)) n (command, code, is_check) on n.command = any ($3::text[])
    left join lateral (
      select a.polname, a.polpermissive,
        pg_get_expr(coalesce(case when n.is_check then a.polwithcheck end, a.polqual), a.polrelid) as expression
      from pg_catalog.pg_policy a
      where a.polrelid = s.id
        and a.polcmd::text in ('*', n.code)
        and exists (
          select
          from unnest(a.polroles) g (id)
          where case g.id when 0 then true else pg_has_role(s.role_id, g.id, 'usage') end)
      offset 0) p on true
    where not s.is_exempt
    group by s.id, s.name, s.reader, n.code, n.is_check)
  select format('row-level security hides rows of %s from %I', c.name, c.reader) as problem,
    case when c.reader = 'mdm_owner'
      then format('create policy %I on %s to mdm_owner using (true);', (
        select f.name
        from generate_series(1, 100) n (number)
        cross join concat('mdm_jobs', '_' || nullif(n.number, 1)) f (name)
        where not exists (select from pg_catalog.pg_policy p where p.polrelid = c.id and p.polname = f.name::name)
        order by n.number
        limit 1), c.name)
      -- Without roles, or behind a view, the reader is one of the application's own roles.
      else format('a policy for %I, under which every client that uses this role sees all rows too: see '
        'docs/built-in-jobs/platform-tables.md#row-level-security', c.reader)
    end as remedy
  from clause c
  where c.is_open is not true
  union
  select format('the restrictive policy %I hides rows of %s from %I', p.name, c.name, c.reader),
    format('alter policy %I on %s to <roles that do not include %I>;', p.name, c.name, c.reader)
  from clause c
  cross join unnest(c.restrictions) p (name)
  union
  -- The tenant policies read these two tables for every reader of our views.
  select format('the view %s lets row-level security hide rows of %s from each login', s.invoker_view, s.name),
    format('security_invoker turned off for %s, whose readers then see all rows that its owner sees', s.invoker_view)
  from secured s
  where s.invoker_view is not null
    and $1::oid in (to_regclass('mdm.aa_principal')::oid, to_regclass('mdm.aa_principal_tenant')::oid)
$query$;
