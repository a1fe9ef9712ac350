-- The role that owns the job system, and the tables and hook functions that it may use.

-- Returns the role that the security definer functions run as: mdm_owner, or the installing login in an installation
-- without roles.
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

-- Raises MJ007 to say that the database was restored without its owners, unless the installation uses no roles.
-- Callers use this function if the login is bound and the functions do not run as mdm_owner. The limits that tenants
-- share rely on the different owners of the tables and of _all_jobs.
create or replace function mdm._refuse_copy_without_owners()
returns void
language plpgsql
as $$
begin
  if to_regprocedure('mdm._no_roles()') is null then
    raise exception using errcode = 'MJ007',
      message = format('%I is bound to tenants, but this database was restored without its owners', session_user),
      detail = format('The queue belongs to %I instead of mdm_owner, so limits cannot count all jobs.', current_user),
      hint = 'Repeat the installation, which restores the owners: see docs/reference/health.md#repair-an-installation.';
  end if;
end
$$;

-- Returns whether a table in schema mdm is a stand-in, which we created because the platform had no such table.
-- Without roles, the platform's tables may have our owner too, so the table's comment must also say "stand-in".
create or replace function mdm._is_stand_in(p_table_name text)
returns boolean
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select exists (
    select
    from pg_class c
    where c.relnamespace = 'mdm'::regnamespace
      and c.relname = p_table_name
      and (pg_get_userbyid(c.relowner) = 'mdm_platform' or c.relowner = mdm._owner())
      and obj_description(c.oid, 'pg_class') like '%stand-in%');
$$;

-- Returns whether a table of aa_job_retention may be purged. A plain name counts only while it is a stand-in's. A name
-- with its schema is a platform's own table, which the installer has connected to a kind.
create or replace function mdm._may_have_retention(p_table_name text)
returns boolean
language sql
stable
parallel safe
as $$
  select strpos(p_table_name, '.') > 0 or mdm._is_stand_in(p_table_name);
$$;

-- Returns the tables of the job system that have a tenant policy, which is a policy named <table>_tenant.
-- Without roles, the platform's tables may have our owner and such a policy too. They are left out, because whether
-- their row-level security is forced is not for us to change.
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
    and starts_with(c.relname, 'aa_job')
    and p.polname = c.relname || '_tenant'
  order by c.relname;
$$;

-- Looks up a kind's step or cleanup function (a "hook") by its qualified name, parameter type and result type. Raises
-- MJ007 unless the hook exists and may run as the owner.
-- The lookup is repeated on every call, because functions can be dropped or replaced at any time. A hook is called with
-- the privileges of mdm_owner, so it must belong to a member of that role or be SECURITY DEFINER.
create or replace function mdm._find_hook(p_function text, p_argument regtype, p_result regtype)
returns regproc
language plpgsql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
declare
  v_name text[] := parse_ident(p_function);
  v_function regproc;
  v_problem text;
begin
  select p.oid, case
      when not p.prosecdef and not pg_has_role(p.proowner, mdm._owner(), 'member')
        then format('it belongs to %s, who is not a member of %s, and is not security definer',
          p.proowner::regrole, mdm._owner())
      when not has_schema_privilege(mdm._owner(), n.oid, 'usage')
        then format('%s may not use schema %s', mdm._owner(), n.oid::regnamespace)
      when not has_function_privilege(mdm._owner(), p.oid, 'execute')
        then format('%s may not execute it', mdm._owner())
    end
  into v_function, v_problem
  from pg_proc p
  join pg_namespace n on n.oid = p.pronamespace
  where cardinality(v_name) = 2
    and n.nspname = v_name[1]
    and p.proname = v_name[2]
    and p.prokind = 'f'
    and p.pronargs = 1
    and p.proargtypes[0] = p_argument
    and p.prorettype = p_result
    and not p.proretset;
  if not found or v_problem is not null then
    raise exception using errcode = 'MJ007',
      message = format('no function %s(%s) returns %s that a kind can use', p_function, p_argument, p_result),
      detail = coalesce(v_problem, 'No function has this schema, name and signature.'),
      hint = format('Create it as a member of %s and include the schema in its name.', mdm._owner());
  end if;
  return v_function;
end
$$;

-- Calls the owner's procedures whose names start with p_prefix.
-- Each installed part, such as the built-in kinds, brings its own, so the engine need not know the others.
create or replace function mdm._call_parts(p_prefix text)
returns void
language plpgsql
as $$
declare
  v_hook regproc;
begin
  for v_hook in
    select p.oid
    from pg_catalog.pg_proc p
    where p.pronamespace = 'mdm'::regnamespace
      and starts_with(p.proname, p_prefix)
      and p.prokind = 'p'
      and p.pronargs = 0
      and p.proowner = mdm._owner()
    order by p.proname
  loop
    execute format('call %s()', v_hook);
  end loop;
end
$$;
