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

grant execute on routine pg_temp.uses_roles, pg_temp.if_roles_are_used, pg_temp.role_for, pg_temp.act_as to public;
