-- Turns a copy into an installation: checks it against the migrations, replaces its triggers and policies, and restores
-- its owners, privileges and history. The installers then upgrade it in the same transaction, which replaces the
-- functions and views. So a copy is adopted whole or not at all.

-- Fills two temporary tables: expected_part with what the migrations create, and found_part with what the copy has.
-- Both keep only the objects that are ours, and those are locked.
create or replace procedure pg_temp.inspect_copy(inout o_migrations text[])
language plpgsql
as $$
declare
  c_views_of_kinds constant name[] :=
    case when current_setting('mdm.has_kinds')::boolean then current_setting('mdm.views_of_kinds') else '{}' end;
  v_parts jsonb;
  v_ours name[];
  v_locks text;
begin
  create temporary table found_part as select p.* from pg_temp.schema_parts() p;
  select r.o_migrations, r.o_parts into o_migrations, v_parts from pg_temp.build_reference() r;
  create temporary table expected_part as
    select p.*, false as is_stand_in from jsonb_populate_recordset(null::pg_temp.found_part, v_parts) p;

  update pg_temp.expected_part e
  set is_stand_in = true
  where e.parent = 'audit_action' or e.parent in (
    select t.parent
    from pg_temp.expected_part t
    where t.comment like '%stand-in%' or t.owner in ('mdm_platform', 'mdm_entity_owner'));
  -- The platform may have brought its own table instead of a stand-in. Ours has our owner or our comment, or, in a dump
  -- without comments, exactly our columns. Expect nothing of any other, nor of the old tables of batches if the cleanup
  -- has dropped them.
  delete from pg_temp.expected_part e
  where e.parent in (
    select t.name
    from pg_temp.expected_part t
    left join pg_temp.found_part f on f.kind = t.kind and f.name = t.name
    where t.kind in ('table', 'type')
      and case
        when t.name in ('aa_job_batch', 'aa_job_batch_closed') then f.name is null
        when not t.is_stand_in or f.owner in ('mdm_platform', 'mdm_entity_owner') then false
        when obj_description(to_regclass('mdm.aa_job'), 'pg_class') is not null
          then f.comment is distinct from t.comment
        else exists (
          select
          from pg_temp.expected_part x
          full join pg_temp.found_part y using (parent, kind, name, definition)
          where parent = t.name and kind in ('column', 'type') and (x.runs_code is null or y.runs_code is null))
      end);
  -- yoyo's tables have nothing but columns and a key.
  insert into pg_temp.expected_part (parent, kind, name, definition, owner, is_stand_in)
  select f.parent, f.kind, f.name, f.definition, 'mdm_owner', false
  from pg_temp.found_part f
  where f.kind = 'table' and f.name in ('_yoyo_log', '_yoyo_migration', '_yoyo_version', 'yoyo_lock');

  v_ours := array(
    select e.parent from pg_temp.expected_part e
    union
    select f.name
    from pg_temp.found_part f
    where f.kind = 'view'
      and (f.name ~ '^(_all_jobs|v_job(_|$))' or f.name = any (c_views_of_kinds)));
  -- LOCK TABLE cannot lock a sequence, or a view without its tables. Giving each object to its present owner can.
  select string_agg(format('alter %s mdm.%I owner to %I;', f.kind, f.name, f.owner), '' order by f.name)
  into v_locks
  from pg_temp.found_part f
  where f.parent = any (v_ours) and f.kind in ('table', 'view', 'sequence');
  if to_regclass('mdm.aa_job') is not null then
    call pg_temp.run_with_retries($lock$call pg_temp.lock_table('mdm.aa_job');$lock$ || v_locks);
  end if;
  -- Look again, now that nothing can change.
  delete from pg_temp.found_part;
  insert into pg_temp.found_part select p.* from pg_temp.schema_parts() p where p.parent = any (v_ours);
end
$$;

-- Drops our triggers, policies and private views, unless they are exactly as the migrations create them. Those that no
-- migration creates come back with the functions.
create or replace procedure pg_temp.drop_replaceable_parts()
language plpgsql
as $$
declare
  c_triggers_of_kinds constant name[] :=
    case when current_setting('mdm.has_kinds')::boolean then current_setting('mdm.triggers_of_kinds') else '{}' end;
  c_loaded_triggers constant name[] := c_triggers_of_kinds || '{aa_job_kind_stays, isolate_tenants}';
  v_part record;
begin
  for v_part in
    delete from pg_temp.found_part f
    where f.kind in ('trigger', 'policy')
      and (f.name = any (c_loaded_triggers)
        or f.name = 'mdm_jobs_tenant'  -- the cleanup gives it back to the stand-ins
        or f.name = 'aa_job_all'  -- also when the copy gives up its roles
        or (f.parent, f.kind, f.name) in (select e.parent, e.kind, e.name from pg_temp.expected_part e))
      and (f.parent, f.kind, f.definition) not in (select e.parent, e.kind, e.definition from pg_temp.expected_part e)
    returning f.parent, f.kind, f.name
  loop
    execute format('drop %s %I on mdm.%I', v_part.kind, v_part.name, v_part.parent);
  end loop;
  drop view if exists mdm._all_jobs, mdm._all_jobs_whole;
end
$$;

-- Refuses a copy that lacks a table, column or type of ours, or in which an untrusted owner could run code as ours.
create or replace procedure pg_temp.check_copy()
language plpgsql
as $$
declare
  v_parts text;
  v_owners text;
begin
  select string_agg(format('%s %s', e.kind, concat_ws('.', 'mdm', nullif(e.parent, e.name), e.name)), ', ' order by e)
  into v_parts
  from pg_temp.expected_part e
  where not e.is_stand_in
    and (e.kind in ('table', 'sequence', 'type', 'column')
      or (e.kind in ('default', 'constraint') and current_setting('mdm.adopting') = 'text'))
    and (e.parent, e.kind, e.name, e.definition) not in (
      select f.parent, f.kind, f.name, f.definition from pg_temp.found_part f);
  if v_parts is not null then
    raise exception 'schema mdm has names reserved for mdm jobs, but is not a whole copy. Missing or different: %',
      left(v_parts, 500)
      using errcode = 'object_not_in_prerequisite_state',
        hint = 'If this database is in use, repair these parts as sql/migrations defines them. For a new copy, load a '
          'dump of the whole schema into an empty database. If the objects are not from mdm jobs, rename them.';
  end if;

  select string_agg(format('%s %s of mdm.%s', f.kind, f.name, f.parent), ', ' order by f.parent, f.name), min(t.owner)
  into v_parts, v_owners
  from pg_temp.found_part f
  join pg_temp.found_part t on t.name = f.parent and t.owner is not null
  where f.runs_code
    and f.definition !~ '^create policy mdm_jobs_owner on [a-z_.]+ as PERMISSIVE for ALL to mdm_owner using [(]true[)]$'
    and not pg_temp.is_trusted(t.owner)
    and (f.parent, f.kind, f.name, f.definition) not in (
      select e.parent, e.kind, e.name, e.definition from pg_temp.expected_part e);
  if v_parts is not null then
    raise exception 'this copy belongs to %, and has additions that would run with the privileges of mdm_owner: %',
      v_owners, v_parts
      using errcode = 'object_not_in_prerequisite_state',
        hint = concat_ws(' ', 'Save their definitions and drop them. Afterwards, add back those that you trust.',
          pg_temp.hint_without_roles());
  end if;
end
$$;

create or replace procedure pg_temp.restore_owners()
language plpgsql
as $$
declare
  c_schema_owner constant name := (
    select pg_get_userbyid(n.nspowner) from pg_catalog.pg_namespace n where n.nspname = 'mdm');
  v_part record;
begin
  if exists (select from pg_temp.found_part f where f.kind = 'table' and not pg_temp.is_trusted(f.owner)) then
    -- The floors' triggers call this if a pending migration changes jobs. Its body comes with the other functions.
    create or replace function mdm.lower_floors() returns trigger language plpgsql as 'begin return null; end';
    -- Whoever owns the schema, or may create objects in it, could replace ours.
    if not pg_temp.is_trusted(c_schema_owner) then
      alter schema mdm owner to current_user;
      execute format('grant usage on schema mdm to %I', c_schema_owner);
      for v_part in
        select a.grantee::regrole as role
        from pg_catalog.pg_namespace n
        cross join lateral aclexplode(n.nspacl) a
        where n.nspname = 'mdm' and a.privilege_type = 'CREATE' and not pg_temp.is_trusted(pg_get_userbyid(a.grantee))
      loop
        execute format('revoke create on schema mdm from %s cascade', v_part.role);
      end loop;
    end if;
  end if;
  if exists (select from pg_temp.expected_part e where e.owner = 'mdm_entity_owner') then
    grant create on schema mdm to mdm_entity_owner;
  end if;

  -- Sequences come first, because that of an identity column changes its owner with its table.
  for v_part in
    select e.kind, format('mdm.%I', e.name) as name, e.owner, e.comment, f.comment is null as lacks_comment
    from pg_temp.expected_part e
    join pg_temp.found_part f on f.kind = e.kind and f.name = e.name
    where e.owner is not null
    order by e.kind <> 'sequence'
  loop
    call pg_temp.hand_over(v_part.kind, v_part.name, pg_temp.role_for(v_part.owner));
    if v_part.lacks_comment then  -- the engine recognizes a stand-in by it
      execute format('comment on %s %s is %L', v_part.kind, v_part.name, v_part.comment);
    end if;
  end loop;

  -- Superseded functions and their forwarders: the files in compat/ replace or drop them only if they have our owner.
  for v_part in
    select o.name
    from pg_temp.loadable_objects() o
    where case when o.kind = 'routine' and pg_temp.is_trusted(o.owner)
      then obj_description(o.name::regprocedure, 'pg_proc') ~ '^(Superseded by|Forwards to) mdm[.][a-z0-9_]+[.]$' end
  loop
    call pg_temp.hand_over('routine', v_part.name, pg_temp.role_for('mdm_owner'));
  end loop;

  -- A dump with owners but no privileges lets everybody call these, and grants.sql resets only those of mdm_owner.
  for v_part in
    select p.oid::regprocedure as name
    from pg_catalog.pg_proc p
    where p.pronamespace = 'mdm'::regnamespace and p.proacl is null and pg_get_userbyid(p.proowner) = 'mdm_platform'
  loop
    execute format('revoke all on routine %s from public', v_part.name);
  end loop;
end
$$;

-- For a copy that is migrated with --no-roles. Revokes the grants to our roles, which a dump without owners keeps.
create or replace procedure pg_temp.give_up_roles()
language plpgsql
as $$
declare
  v_statement text;
begin
  if exists (select from mdm.aa_principal_tenant) and (
    select r.rolsuper or r.rolbypassrls from pg_catalog.pg_roles r where r.rolname = pg_temp.role_for('mdm_owner'))
  then
    raise exception 'this copy binds logins to tenants, but its owner % bypasses row-level security',
      pg_temp.role_for('mdm_owner')
      using errcode = 'object_not_in_prerequisite_state',
        hint = 'To adopt it with its roles, run `jobrunner migrate --engine` (psql: -f sql/engine.sql). Only a copy '
          'whose owner has neither SUPERUSER nor BYPASSRLS can give them up.';
  end if;
  for v_statement in
    select distinct format('revoke all on %s from %s cascade', o.name, a.grantee::regrole)
    from (
      select 'schema mdm', n.nspacl from pg_catalog.pg_namespace n where n.nspname = 'mdm'
      union all
      select 'routine ' || p.oid::regprocedure, p.proacl
      from pg_catalog.pg_proc p
      where p.pronamespace = 'mdm'::regnamespace
      union all
      select c.oid::regclass::text, c.relacl || t.attacl
      from pg_catalog.pg_class c
      join pg_catalog.pg_attribute t on t.attrelid = c.oid
      where c.relnamespace = 'mdm'::regnamespace) o (name, acl)
    cross join lateral aclexplode(o.acl) a
    where pg_get_userbyid(a.grantee) ~ '^mdm_(owner|platform|entity_owner|producer|worker|admin|monitor|indexer)$'
  loop
    execute v_statement;
  end loop;
end
$$;

do $$
declare
  c_messages constant text := current_setting('client_min_messages');
  v_migrations text[];
  v_owners text;
  v_has_new_owners boolean;
  v_part record;
begin
  if current_setting('mdm.adopting') = '' then
    return;
  end if;
  select string_agg(o.owner::regrole::text, ' and ' order by o.owner)
  into v_owners
  from (
    select c.relowner from pg_catalog.pg_class c where c.oid = to_regclass('mdm.aa_job')
    union
    select n.nspowner from pg_catalog.pg_namespace n where n.nspname = 'mdm') o (owner)
  where not pg_has_role(o.owner, 'usage');
  if v_owners is not null or not has_database_privilege(current_database(), 'create') then
    raise exception '% may not adopt this copy of mdm jobs', current_user
      using errcode = 'insufficient_privilege',
        hint = format('Use a superuser, or a login that has %sthe CREATE privilege on the database.',
          'the privileges of ' || v_owners || ', and ');
  end if;
  set local client_min_messages = warning;

  call pg_temp.inspect_copy(v_migrations);
  call pg_temp.drop_replaceable_parts();
  call pg_temp.check_copy();
  for v_part in
    select e.*
    from pg_temp.expected_part e
    where e.kind in ('trigger', 'policy', 'row security')
      and (e.parent, e.kind, e.name) not in (select f.parent, f.kind, f.name from pg_temp.found_part f)
  loop
    execute v_part.definition;
    if v_part.comment is not null then
      execute format('comment on %s %I on mdm.%I is %L', v_part.kind, v_part.name, v_part.parent, v_part.comment);
    end if;
  end loop;
  v_has_new_owners := pg_temp.uses_roles() and exists (
    select
    from pg_temp.found_part f
    where f.parent !~ 'yoyo' and f.owner not in ('mdm_owner', 'mdm_platform', 'mdm_entity_owner'));
  call pg_temp.restore_owners();
  for v_part in select e.definition from pg_temp.expected_part e where e.kind = 'grant' loop
    execute v_part.definition;
  end loop;
  if current_setting('mdm.giving_up_roles', true) = 'on' then
    call pg_temp.give_up_roles();
  end if;

  insert into mdm.aa_schema_migration as m (id, sha256)
  select a.id, current_setting('mdm.migrations')::jsonb ->> a.id from unnest(v_migrations) a (id)
  on conflict (id) do update set sha256 = excluded.sha256;

  if (v_has_new_owners or current_setting('mdm.adopting') in ('owners', 'history'))
    and not exists (select from mdm.aa_principal_tenant)
    and to_regprocedure('mdm.tenant_setting()') is null
  then
    raise warning 'this copy of mdm jobs has no tenant bindings, so every login sees the jobs of all tenants'
      using hint = 'If the original binds logins to tenants, bind them here too.';
  end if;
  -- From here on, pg_temp.load_as hands each section's objects to their owner: see owners.sql.
  if v_has_new_owners then
    set local mdm.section_role = '';
    set local mdm.section_start = '{}';
  end if;
  drop table pg_temp.expected_part, pg_temp.found_part;
  perform set_config('client_min_messages', c_messages, true);
end
$$;

-- yoyo fails if its table of versions is empty, as after TRUNCATE.
do $$
begin
  if to_regclass('mdm._yoyo_version') is not null then
    insert into mdm._yoyo_version (version, installed_at_utc)
    select 2, now() at time zone 'UTC'
    where not exists (select from mdm._yoyo_version);
  end if;
end
$$;
