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

grant execute on routine pg_temp.uses_roles, pg_temp.role_for, pg_temp.act_as to public;
