-- Temporary routines that tell what a copy should contain. Nobody keeps a list of that: the migrations run in an empty
-- schema, and are rolled back.

-- Describes the tables, views, sequences and types in schema mdm, with all that belongs to them. `parent` is the table
-- or type. `runs_code` marks a part that can make the users of its table run a function.
create or replace function pg_temp.schema_parts()
returns table (parent name, kind text, name name, definition text, owner name, comment text, runs_code boolean)
language sql
set search_path = pg_catalog, pg_temp
set jit = off
as $$
  with relation as (
    select c.oid, c.relname, c.relkind, c.relowner, c.relacl, c.relrowsecurity
    from pg_class c
    where c.relnamespace = to_regnamespace('mdm')
      and c.relkind not in ('i', 'I')),
  -- Built-in objects are not recorded as dependencies.
  custom_code as (
    select d.objid from pg_depend d where d.refclassid = any ('{pg_proc, pg_operator, pg_opclass}'::regclass[])
    union
    select d.objid from pg_depend d where d.refclassid = 'pg_type'::regclass and d.classid = 'pg_class'::regclass
      and d.refobjid in (select t.oid from pg_type t where t.typtype = 'd'))
  select
    coalesce((
      select t.relname
      from pg_depend d
      join relation t on t.oid = d.refobjid
      where r.relkind = 'S' and d.classid = 'pg_class'::regclass and d.objid = r.oid and d.deptype in ('a', 'i')),
      r.relname),
    case r.relkind when 'r' then 'table' when 'S' then 'sequence' when 'v' then 'view' else 'relation' end,
    r.relname, '', pg_get_userbyid(r.relowner), obj_description(r.oid, 'pg_class'), false
  from relation r
  where r.relkind <> 'c'
  union all
  select t.typname, 'type', t.typname,
    concat(t.typtype, (
      select string_agg(' ' || e.enumlabel, '' order by e.enumsortorder) from pg_enum e where e.enumtypid = t.oid)),
    pg_get_userbyid(t.typowner), obj_description(t.oid, 'pg_type'), false
  from pg_type t
  where t.typnamespace = to_regnamespace('mdm')
    and (t.typtype = 'e' or t.typrelid in (select r.oid from relation r where r.relkind = 'c'))
  union all
  select t.typname, 'cast', k.castfunc::regproc::name, '', null, null, true
  from pg_cast k
  join pg_type t on t.oid in (k.castsource, k.casttarget) or t.typarray in (k.castsource, k.casttarget)
  where t.typnamespace = to_regnamespace('mdm')
  union all
  select r.relname, p.kind, p.name, p.definition, null, p.comment, p.runs_code
  from relation r
  cross join lateral (
    select 'column', a.attname, format_type(a.atttypid, a.atttypmod), null,
      t.typnamespace <> 'pg_catalog'::regnamespace and t.typtype <> 'e'
    from pg_attribute a
    join pg_type t on t.oid = a.atttypid
    where a.attrelid = r.oid and a.attnum > 0 and r.relkind in ('r', 'c')
    union all
    -- A dump and restore can regroup the terms of an expression, so these two leave out the parentheses.
    select 'default', a.attname, translate(pg_get_expr(d.adbin, d.adrelid), '()', ''), null,
      d.adbin::text !~ '^[{]CONST '
    from pg_attrdef d
    join pg_attribute a on a.attrelid = d.adrelid and a.attnum = d.adnum
    where d.adrelid = r.oid
    union all
    select 'constraint', k.conname, translate(pg_get_constraintdef(k.oid), '()', ''), null, k.contype = 'c'
    from pg_constraint k
    where k.conrelid = r.oid and k.contype <> 'n'
    union all
    select 'index', c.relname, translate(pg_get_indexdef(c.oid), '()', ''), null,
      c.oid in (select u.objid from custom_code u)
    from pg_index i
    join pg_class c on c.oid = i.indexrelid
    where i.indrelid = r.oid
    union all
    select 'statistics', s.stxname, '', null, s.oid in (select u.objid from custom_code u)
    from pg_statistic_ext s
    where s.stxrelid = r.oid
    union all
    select 'trigger', t.tgname,
      pg_get_triggerdef(t.oid) || case t.tgenabled
        when 'A' then format('; alter table mdm.%I enable always trigger %I', r.relname, t.tgname) else '' end,
      obj_description(t.oid, 'pg_trigger'), true
    from pg_trigger t
    where t.tgrelid = r.oid and not t.tgisinternal
    union all
    select 'policy', p.policyname,
      concat(
        format('create policy %I on mdm.%I as %s for %s to ', p.policyname, p.tablename, p.permissive, p.cmd),
        (select string_agg(quote_ident(n), ', ' order by n) from unnest(p.roles) n),
        ' using (' || p.qual || ')', ' with check (' || p.with_check || ')'),
      null, true
    from pg_policies p
    where p.schemaname = 'mdm' and p.tablename = r.relname
    union all
    select 'row security', r.relname, format('alter table mdm.%I enable row level security', r.relname), null, false
    where r.relrowsecurity
    union all
    select 'rule', w.rulename, '', null, true
    from pg_rewrite w
    where w.ev_class = r.oid and w.rulename <> '_RETURN'
    union all
    select 'inheritance', i.inhrelid::regclass::name, '', null, true
    from pg_inherits i
    where r.oid in (i.inhrelid, i.inhparent)
    union all
    select 'grant', r.relname,
      format('grant %s on mdm.%I to %s', a.privilege_type, r.relname,
        case a.grantee when 0 then 'public' else a.grantee::regrole::text end),
      null, false
    from aclexplode(r.relacl) a
    where a.grantee <> r.relowner) p (kind, name, definition, comment, runs_code);
$$;

-- Counts the parts that are only in the copy, or only in the schema that is being built.
create or replace function pg_temp.differences()
returns bigint
language plpgsql
as $$
begin
  return (
    select count(*)
    from pg_temp.schema_parts() e
    full join pg_temp.found_part f using (parent, kind, name, definition)
    where kind <> 'grant'
      and (e.runs_code is null or f.runs_code is null));
end
$$;

-- Applies migrations to the schema that is being built. Their first pass has saved their text: see pg_temp.migrate.
create or replace procedure pg_temp.rehearse(p_ids text[])
language plpgsql
as $$
declare
  v_id text;
begin
  foreach v_id in array p_ids loop
    call pg_temp.act_as('mdm_owner');
    execute current_setting('mdm.text_of_' || v_id);
    reset role;
  end loop;
end
$$;

-- Returns the migrations that the copy has had, and the parts that these create. It has certainly had those of 0.5.0,
-- and those that it has recorded. But a copy without rows has lost that record, and its revision cannot replace it,
-- because an upgrade commits each migration before it raises the revision. So the later migrations are tried one by
-- one, and the copy is taken to end with the one that leaves the fewest differences.
create or replace function pg_temp.build_reference(out o_migrations text[], out o_parts jsonb)
language plpgsql
as $$
declare
  c_uses_roles constant boolean := pg_temp.uses_roles();
  c_has_kinds constant boolean := current_setting('mdm.has_kinds');
  c_recorded constant text[] := array(select m.id from mdm.aa_schema_migration m);
  v_layer record;
  v_count int;
  v_fewest bigint;
  v_differences bigint;
begin
  o_migrations := '{}';
  -- No other session sees the new name.
  execute format('alter schema mdm rename to %I', 'mdm_' || gen_random_uuid());
  create schema mdm;
  set local client_min_messages = warning;
  if c_uses_roles then
    grant usage, create on schema mdm to mdm_owner, mdm_platform, mdm_entity_owner;
  else
    create function mdm._no_roles() returns boolean language sql immutable return true;
  end if;

  for v_layer in
    select array_agg(f.id order by f.id) as ids,
      count(*) filter (where f.id = any (c_recorded) or substring(f.id from '[0-9]{4}') <= l.last_released) as certain
    from (values (1, '^[0-9]', '0042'), (2, '^kinds_', '0005')) l (place, pattern, last_released)
    join jsonb_object_keys(current_setting('mdm.migrations')::jsonb) f (id) on f.id ~ l.pattern
    where l.place = 1 or c_has_kinds
    group by l.place
    order by l.place
  loop
    v_count := v_layer.certain;
    call pg_temp.rehearse(v_layer.ids[:v_count]);
    if v_count < cardinality(v_layer.ids) then
      begin
        v_fewest := pg_temp.differences();
        for i in v_count + 1..cardinality(v_layer.ids) loop
          call pg_temp.rehearse(v_layer.ids[i:i]);
          v_differences := pg_temp.differences();
          if v_differences < v_fewest then
            v_fewest := v_differences;
            v_count := i;
          end if;
        end loop;
        raise sqlstate 'MJ999' using hint = 'Rolls back this block.';
      exception
        when sqlstate 'MJ999' then null;
      end;
      call pg_temp.rehearse(v_layer.ids[v_layer.certain + 1:v_count]);
    end if;
    o_migrations := o_migrations || v_layer.ids[:v_count];
  end loop;

  o_parts := (select jsonb_agg(p) from pg_temp.schema_parts() p);
  raise sqlstate 'MJ999' using hint = 'Rolls back this function, but not its variables.';
exception
  when sqlstate 'MJ999' then null;
end
$$;
