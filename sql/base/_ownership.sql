-- The role that owns the job system, and the tables and hook functions that it may use.

-- The role that the security definer functions run as.
create or replace function mdm._owner()
returns regrole
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select c.relowner::regrole
  from pg_class c
  where c.oid = 'mdm.aa_job'::regclass;
$$;

comment on function mdm._owner() is
  'mdm_owner, or the installing login in an installation without roles. Private.';

-- A table is isolated by tenant if it has a policy named TABLE_tenant.
create or replace function mdm._tenant_tables()
returns setof regclass
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select c.oid::regclass
  from pg_policy p
  join pg_class c on c.oid = p.polrelid
  where c.relnamespace = 'mdm'::regnamespace
    and c.relowner = mdm._owner()
    and p.polname = c.relname || '_tenant'
  order by c.relname;
$$;

comment on function mdm._tenant_tables() is
  'The tables of the job system that have a tenant policy. Private.';

-- The function that a kind names for a part of its work, looked up anew for each call, since functions come and go without asking. It is called
-- with the rights of mdm_owner: so it has to belong to a member of that role, or to work with its owner's rights (security definer).
create or replace function mdm._find_hook(p_function text, p_argument regtype, p_result regtype)
returns regproc
language plpgsql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
declare
  v_function regproc;
  v_problem text;
begin
  select p.oid, case
      when not p.prosecdef and not pg_has_role(p.proowner, mdm._owner(), 'member')
        then format('it belongs to %s, who is not a member of %s, and is not security definer', p.proowner::regrole, mdm._owner())
      when not has_schema_privilege(mdm._owner(), n.oid, 'usage') then format('%s may not use schema %s', mdm._owner(), n.oid::regnamespace)
      when not has_function_privilege(mdm._owner(), p.oid, 'execute') then format('%s may not execute it', mdm._owner())
    end
  into v_function, v_problem
  from pg_proc p
  join pg_namespace n on n.oid = p.pronamespace
  where array[n.nspname, p.proname]::text[] = parse_ident(p_function)
    and p.prokind = 'f'
    and p.pronargs = 1
    and p.proargtypes[0] = p_argument
    and p.prorettype = p_result
    and not p.proretset;
  if not found or v_problem is not null then
    perform mdm._raise('MJ007', format('no function %s(%s) returns %s that a kind can use', p_function, p_argument, p_result),
      coalesce(v_problem, 'No function has this schema, name and signature.'),
      format('Create it as a member of %s and include the schema in its name.', mdm._owner()));
  end if;
  return v_function;
end
$$;

comment on function mdm._find_hook(text, regtype, regtype) is
  'Looks up a kind''s function by qualified name, parameter type and result type. Raises MJ007 unless it may run as '
  'the owner. Private.';
