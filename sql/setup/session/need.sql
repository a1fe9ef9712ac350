-- Checks the columns of tables that a platform may own, then grants a role what it needs on them.
-- p_needs is {table: {privilege: [column and type]}}. Updates are granted by column, the rest by table.
-- Tables that do not exist yet are skipped.
create or replace function pg_temp.need(p_role text, p_needs jsonb)
returns void
language plpgsql
as $$
declare
  v_role oid := to_regrole(quote_ident(pg_temp.role_for(p_role)));
  v_wrong text;
  v_refused text;
  v_right record;
begin
  -- Our own stand-ins may lack columns until the migrations have run.
  if current_setting('mdm.preflight', true) = 'on' then
    p_needs := p_needs - array(
      select c.relname::text
      from pg_catalog.pg_class c
      where c.relnamespace = to_regnamespace('mdm')
        and c.relowner in (to_regrole('mdm_platform'), to_regrole('mdm_entity_owner')));
  end if;

  select string_agg(w.problem, ', ' order by w.problem)
  into v_wrong
  from (
    select distinct format('mdm.%s.%s', t.name, n.name)
      || case when a.attname is not null then format(' (%s instead of %s)', format_type(a.atttypid, null), n.type) else '' end
    from jsonb_each(p_needs) t (name, privileges)
    cross join jsonb_each(t.privileges) r (privilege, columns)
    cross join jsonb_array_elements_text(r.columns) c (text)
    cross join lateral (select split_part(c.text, ' ', 1) as name, split_part(c.text, ' ', 2) as type) n
    left join pg_catalog.pg_attribute a on a.attrelid = to_regclass('mdm.' || t.name) and a.attname = n.name and not a.attisdropped
    left join pg_catalog.pg_type h on h.oid = a.atttypid
    left join pg_catalog.pg_type b on b.oid = coalesce(nullif(h.typbasetype, 0), h.oid)
    left join pg_catalog.pg_type w on w.oid = to_regtype(n.type)
    where to_regclass('mdm.' || t.name) is not null
      -- texts, numbers and times go for each other; an enum, a uuid or a jsonb for nothing else
      and not coalesce(b.oid = w.oid or (b.typcategory = w.typcategory and b.typcategory not in ('E', 'U')), false)) w (problem);
  if v_wrong is not null then
    raise exception 'the platform''s tables lack columns that mdm jobs needs, or have them with another type: %', v_wrong
      using errcode = 'undefined_column', hint = 'Change the platform''s tables, then install again.';
  end if;

  for v_right in
    select format('grant %s on mdm.%I to %I', concat(r.privilege, ' (' || u.columns || ')'), t.name, pg_temp.role_for(p_role)) as statement,
      coalesce(u.may_grant, has_table_privilege(to_regclass('mdm.' || t.name), r.privilege || ' with grant option')) as may_grant
    from jsonb_each(p_needs) t (name, privileges)
    cross join jsonb_each(t.privileges) r (privilege, columns)
    cross join lateral (
      select string_agg(quote_ident(n.name), ', ' order by n.name) as columns,
        bool_and(v_role is not null and has_column_privilege(v_role, to_regclass('mdm.' || t.name), n.name, 'update')) as has_all,
        bool_and(has_column_privilege(to_regclass('mdm.' || t.name), n.name, 'update with grant option')) as may_grant
      from jsonb_array_elements_text(r.columns) c (text)
      cross join lateral (select split_part(c.text, ' ', 1) as name) n
      where r.privilege = 'update') u
    where to_regclass('mdm.' || t.name) is not null
      and not coalesce(u.has_all, v_role is not null and has_table_privilege(v_role, to_regclass('mdm.' || t.name), r.privilege))
    order by t.name, r.privilege
  loop
    if not v_right.may_grant then
      v_refused := concat_ws(' ', v_refused, v_right.statement || ';');
    elsif v_role is not null then
      execute v_right.statement;
    end if;
  end loop;
  if v_refused is not null then
    raise exception 'mdm jobs needs privileges on the platform''s tables that % may not grant', current_user
      using errcode = 'insufficient_privilege', hint = 'Have the owner of the tables run: ' || v_refused;
  end if;
end
$$;
