-- Who owns what. In an installation without roles, one login stands in for all of ours.
create or replace function pg_temp.uses_roles()
returns boolean
language sql
as $$
  select to_regprocedure('mdm._no_roles()') is null;
$$;

create or replace function pg_temp.role_for(p_role name)
returns name
language sql
as $$
  select coalesce(
    (select pg_get_userbyid(p.proowner) from pg_catalog.pg_proc p where p.oid = to_regprocedure('mdm._no_roles()')),
    p_role);
$$;

create or replace procedure pg_temp.act_as(p_role name)
language plpgsql
as $$
begin
  execute format('set role %I', pg_temp.role_for(p_role));
end
$$;

create or replace procedure pg_temp.if_roles_are_used(p_statements text)
language plpgsql
as $$
begin
  if pg_temp.uses_roles() then
    execute p_statements;
  end if;
end
$$;

-- Runs statements as the owner of a table or type, unless the platform brought it. Without roles the platform's tables
-- may have our owner, so there it counts as ours only in the transaction that creates it, or by its comment.
create or replace procedure pg_temp.if_stand_in(p_object regtype, p_statements text)
language plpgsql
as $$
declare
  c_role constant name := current_user;
  v_owner name;
  v_table regclass;
begin
  select pg_get_userbyid(t.typowner), nullif(t.typrelid, 0)
  into v_owner, v_table
  from pg_catalog.pg_type t
  where t.oid = p_object
    and case
      when pg_temp.uses_roles() then pg_get_userbyid(t.typowner) in ('mdm_platform', 'mdm_entity_owner')
      else age(t.xmin) <= 0 or obj_description(t.typrelid, 'pg_class') like '%stand-in%'
    end;
  if found then
    call pg_temp.act_as(v_owner);
    if v_table is not null then
      -- interrupts autovacuum, and blocks neither readers nor writers
      call pg_temp.lock_table(v_table, 'share update exclusive');
    end if;
    execute p_statements;
    call pg_temp.act_as(c_role);
  end if;
end
$$;

-- This database, and the others on the server that have mdm jobs with roles.
create or replace function pg_temp.databases_with_roles()
returns table (id oid, datname name, datdba oid)
language sql
as $$
  select d.oid, d.datname, d.datdba
  from pg_catalog.pg_database d
  where d.datname = current_database()
    or exists (select from pg_catalog.pg_shdepend s where s.dbid = d.oid and s.refobjid = to_regrole('mdm_owner'));
$$;

grant execute on routine pg_temp.uses_roles, pg_temp.if_roles_are_used, pg_temp.role_for, pg_temp.act_as,
  pg_temp.if_stand_in
to public;
