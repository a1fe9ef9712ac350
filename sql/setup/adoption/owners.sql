-- Temporary routines that give the objects of a copy to our roles.

-- Whether a role already has all the privileges of our owners. Its objects and grants are then safe to keep, because it
-- could not use them to gain any more.
create or replace function pg_temp.is_trusted(p_role name)
returns boolean
language sql
as $$
  select not pg_temp.uses_roles() or p_role in ('mdm_platform', 'mdm_entity_owner')
    or pg_has_role(p_role, to_regrole('mdm_owner'), 'member');
$$;

-- Changes an object's owner. Grants to the application's roles stay, as in an upgrade, unless an untrusted owner made
-- them, or they come from the default privileges of the login that loaded the dump.
create or replace procedure pg_temp.hand_over(p_kind text, p_name text, p_role name)
language plpgsql
as $$
declare
  v_relation oid;
  v_owner oid;
  v_acl aclitem[];
  v_grantee text;
begin
  if p_kind = 'routine' then
    select p.proowner, coalesce(p.proacl, acldefault('f', p.proowner))
    into v_owner, v_acl
    from pg_catalog.pg_proc p
    where p.oid = p_name::regprocedure;
  elsif p_kind = 'type' then
    select t.typowner into v_owner from pg_catalog.pg_type t where t.oid = p_name::regtype;
  else
    select c.oid, c.relowner,
      nullif(c.relacl || array(select unnest(a.attacl) from pg_catalog.pg_attribute a where a.attrelid = c.oid), '{}')
    into v_relation, v_owner, v_acl
    from pg_catalog.pg_class c
    where c.oid = p_name::regclass;
  end if;
  if pg_get_userbyid(v_owner) = p_role then
    return;
  end if;

  for v_grantee in
    select distinct case a.grantee when 0 then 'public' else a.grantee::regrole::text end
    from aclexplode(v_acl) a
    where a.grantee <> v_owner
      and pg_get_userbyid(a.grantee) not in ('mdm_owner', 'mdm_platform')
      and (not pg_temp.is_trusted(pg_get_userbyid(v_owner))
        -- grants.sql decides on these.
        or (p_kind in ('routine', 'view') and (a.grantee = 0 or pg_get_userbyid(a.grantee) ~ '^mdm_'))
        or a.grantee in (
          select g.grantee
          from pg_catalog.pg_default_acl d
          cross join lateral aclexplode(d.defaclacl) g
          where d.defaclrole = v_owner
            and d.defaclnamespace in (0, 'mdm'::regnamespace)
            and d.defaclobjtype = case p_kind when 'routine' then 'f' when 'sequence' then 'S' else 'r' end))
  loop
    execute format('revoke all on %s %s from %s cascade', replace(p_kind, 'view', 'table'), p_name, v_grantee);
  end loop;
  if p_kind = 'sequence' and exists (
    select
    from pg_catalog.pg_depend d
    where d.classid = 'pg_catalog.pg_class'::regclass and d.objid = v_relation and d.deptype in ('a', 'i'))
  then
    return;  -- it follows its table
  end if;
  execute format('alter %s %s owner to %I', p_kind, p_name, p_role);
end
$$;

-- The routines and views in schema mdm. `version` identifies the catalog row, so it changes when one is replaced.
create or replace function pg_temp.loadable_objects()
returns table (kind text, name text, short_name name, owner name, writer xid, version text)
language sql
set search_path = pg_catalog, pg_temp
as $$
  select 'routine', p.oid::regprocedure::text, p.proname, pg_get_userbyid(p.proowner), p.xmin,
    concat_ws(' ', p.oid, p.xmin, p.ctid)
  from pg_proc p
  where p.pronamespace = to_regnamespace('mdm')
  union all
  select 'view', c.oid::regclass::text, c.relname, pg_get_userbyid(c.relowner), w.xmin,
    concat_ws(' ', w.oid, w.xmin, w.ctid)
  from pg_class c
  join pg_rewrite w on w.ev_class = c.oid and w.rulename = '_RETURN'
  where c.relnamespace = to_regnamespace('mdm')
    and c.relkind = 'v';
$$;

-- Whether this transaction, or a subtransaction of it, wrote a row that we can see.
create or replace function pg_temp.is_own_write(p_writer xid)
returns boolean
language sql
as $$
  select case when d.later < 2 ^ 31 then pg_xact_status((t.id + d.later)::text::xid8) = 'in progress' else false end
  from (select pg_current_xact_id()::text::bigint) t (id)
  cross join lateral (select (p_writer::text::bigint - t.id) & 4294967295) d (later);
$$;

-- While a copy changes owners, the installer loads the functions and views itself, and pg_temp.load_as calls this after
-- each section of the list. Only what the section has replaced gets the section's owner, so no role of ours ever owns
-- the copy's own code, and the application's functions stay as they are.
create or replace procedure pg_temp.hand_over_section(p_next_role name)
language plpgsql
as $$
declare
  c_role constant name := nullif(current_setting('mdm.section_role'), '');
  c_before constant jsonb := current_setting('mdm.section_start');
  v_object record;
  v_names name[] := '{}';
begin
  for v_object in
    select o.kind, o.name, o.short_name
    from pg_temp.loadable_objects() o
    where case when c_role is null or c_before ? o.version then false else pg_temp.is_own_write(o.writer) end
  loop
    call pg_temp.hand_over(v_object.kind, v_object.name, c_role);
    v_names := v_names || v_object.short_name;
  end loop;

  -- PostgreSQL could choose one of the copy's overloads instead of our function. An overload of a private function is
  -- left over from the earlier release, and is dropped. That of a public function is refused.
  for v_object in
    select o.name, o.short_name
    from pg_temp.loadable_objects() o
    where o.kind = 'routine' and o.short_name = any (v_names) and o.owner <> c_role
  loop
    if v_object.short_name !~ '^_' then
      raise exception '% has a name reserved for mdm jobs', v_object.name
        using errcode = 'duplicate_function', hint = 'Rename it, together with the code that uses it.';
    end if;
    execute format('drop routine %s', v_object.name);
  end loop;

  perform set_config('mdm.section_role', coalesce(p_next_role, ''), true),
    set_config('mdm.section_start', (select jsonb_object_agg(o.version, 0)::text from pg_temp.loadable_objects() o),
      true);
end
$$;
