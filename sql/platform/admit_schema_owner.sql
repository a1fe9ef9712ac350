-- `grant ... on all tables` fails if its caller has no privilege on one of them, and only warns if the caller lacks the
-- grant option. `pg_dump --schema-only` locks each table, which takes SELECT. So the schema's owner gets SELECT on our
-- tables and sequences, and on our views REFERENCES, which allows nothing.
-- No role is granted this. It runs as its caller, the installer, which is a member of our owners.
create or replace function mdm.admit_schema_owner()
returns text
language plpgsql
set search_path = pg_catalog, pg_temp
as $$
declare
  c_owner constant regrole := (select n.nspowner from pg_namespace n where n.nspname = 'mdm');
  v_reason text;
  v_role regrole;
  v_table record;
begin
  if to_regprocedure('mdm._no_roles()') is not null then
    return null;
  elsif not pg_has_role(c_owner, mdm._owner(), 'usage') then
    v_reason := mdm._why_not_admitted(c_owner);
  end if;

  for v_role in select r.id from mdm._admitted_roles() r (id) where r.id <> c_owner or v_reason is not null loop
    -- A role with further privileges on a table was given those on purpose.
    for v_table in
      select o.relname
      from mdm._our_relations() o
      where (
        select bool_and(a.privilege_type = case o.relkind when 'v' then 'REFERENCES' else 'SELECT' end)
        from aclexplode(o.relacl) a
        where a.grantee = v_role)
    loop
      execute format('revoke all on mdm.%I from %I', v_table.relname, pg_get_userbyid(v_role));
    end loop;
    raise warning '% may no longer read the tables of mdm jobs, because %', v_role,
        case when v_role = c_owner then v_reason else 'it does not own schema mdm' end
      using hint = 'Repeat any grants of your own to that role: see docs/explanation/roles.md#the-schemas-owner.';
  end loop;

  if v_reason is null then
    for v_table in
      select o.relname, o.relkind
      from mdm._our_relations() o
      where not has_table_privilege(c_owner, o.oid, case o.relkind when 'v' then 'select, references' else 'select' end)
      order by o.relname
    loop
      if v_table.relkind = 'v' then
        execute format('grant references on mdm.%I to %I', v_table.relname, pg_get_userbyid(c_owner));
      else
        execute format('grant select on mdm.%I to %I', v_table.relname, pg_get_userbyid(c_owner));
      end if;
    end loop;
  end if;
  return v_reason;
end
$$;

comment on function mdm.admit_schema_owner() is
  'Lets the owner of schema mdm read our tables, so that it can dump the schema and grant on all its tables, and '
  'returns NULL. If that could show the application other tenants'' rows, takes the access away instead, and returns '
  'the reason. Every installation and upgrade calls it. Only the installer may call it.';
