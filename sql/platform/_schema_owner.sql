-- Decides whether the owner of schema mdm may read our tables. admit_schema_owner.sql explains why it needs to.

-- Returns the tables, views and sequences of our roles, including the stand-ins.
create or replace function mdm._our_relations()
returns setof pg_catalog.pg_class
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select c.*
  from pg_class c
  where c.relnamespace = 'mdm'::regnamespace
    and c.relkind in ('r', 'p', 'v', 'S')
    and pg_get_userbyid(c.relowner) in ('mdm_owner', 'mdm_platform', 'mdm_entity_owner');
$$;

-- Returns the roles that admit_schema_owner has given their access, as opposed to a grant of the platform's own.
-- Nobody else has a reason to grant only REFERENCES on a private view.
create or replace function mdm._admitted_roles()
returns setof regrole
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select a.grantee::regrole
  from pg_class c
  cross join lateral aclexplode(c.relacl) a
  where c.oid = to_regclass('mdm._all_jobs')
  group by a.grantee
  having bool_and(a.privilege_type = 'REFERENCES');
$$;

-- Returns the platform's tables that have row-level security, in any schema but pg_cron's.
create or replace function mdm._tables_with_policies()
returns setof pg_catalog.pg_class
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select c.*
  from pg_class c
  where c.relrowsecurity
    and c.relnamespace is distinct from to_regnamespace('cron')
    and c.oid not in (select o.oid from mdm._our_relations() o);
$$;

-- Returns why a role must not read our tables, or NULL if it may. Either the application would read them through that
-- role, or the role's `grant ... on all tables` would succeed, and open something past the platform's policies.
create or replace function mdm._why_not_admitted(p_role regrole)
returns text
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  with secured as materialized (
    select t.oid, t.relowner, t.relacl, t.relforcerowsecurity from mdm._tables_with_policies() t),
  client as (
    select r.oid, pg_has_role(r.oid, p_role, 'member') as is_owner,
      pg_has_role(r.oid, to_regrole('mdm_producer'), 'usage') as is_producer
    from pg_roles r
    where (r.rolcanlogin or r.oid = p_role)
      and (pg_has_role(r.oid, to_regrole('mdm_producer'), 'usage')
        or pg_has_role(r.oid, to_regrole('mdm_worker'), 'usage'))
      and not pg_has_role(r.oid, mdm._owner(), 'member')),
  -- The application, as far as the grants tell.
  writer as (
    select a.grantee
    from secured s
    cross join lateral aclexplode(s.relacl) a
    where a.privilege_type = 'INSERT'
      and a.grantee not in (0, s.relowner, p_role, mdm._owner())),
  -- The platform's relations that we use, and that the role's grant would reach.
  used as (
    select c.oid, c.relkind, c.relrowsecurity, c.reloptions
    from pg_class c
    where c.relnamespace = 'mdm'::regnamespace
      and c.relkind in ('r', 'p', 'v', 'm')
      and mdm._owner()::oid in (select a.grantee from aclexplode(c.relacl) a)
      and has_table_privilege(p_role, c.oid, 'select with grant option'))
  select r.reason
  from (
    select 1, format('%s has mdm_producer or mdm_worker, so the application seems to log in as the owner',
      c.oid::regrole)
    from client c
    where c.is_owner
    union all
    -- The roles may be granted after the installation, so a forced policy is reason enough until they are.
    select 2, format('%s forces its policies on the owner, and no other login has mdm_producer', s.oid::regclass)
    from secured s
    where s.relforcerowsecurity
      and pg_has_role(p_role, s.relowner, 'usage')
      and not exists (select from client c where c.is_producer and not c.is_owner)
    union all
    select 3, format('a grant on all tables would include %s, which belongs to mdm jobs', o.oid::regclass)
    from mdm._our_relations() o
    where o.relkind <> 'S'
      and has_table_privilege(p_role, o.oid, 'select with grant option')
    union all
    -- Also without policies, because the grant would remain when the platform adds one.
    select 4, format('a grant on all tables would include %s, a view without security_invoker', u.oid::regclass)
    from used u
    where u.relkind in ('v', 'm')
      and not exists (
        select
        from pg_options_to_table(u.reloptions) o
        where case when o.option_name = 'security_invoker' then o.option_value::boolean end)
    union all
    -- If the grants do not tell yet, as in a new database, a table with tenants' rows counts as closed.
    select 5, format('a grant on all tables would include %s, which has no row-level security, and which the '
      'application cannot read yet', u.oid::regclass)
    from used u
    where u.relkind in ('r', 'p')
      and not u.relrowsecurity
      and (exists (select from secured) or mdm.active_tenant_setting() is not null)
      and coalesce(
        (select not bool_or(has_table_privilege(w.grantee, u.oid, 'select')) from writer w),
        exists (select from secured, pg_attribute a where a.attrelid = u.oid and a.attname = 'tenant_id')
          or exists (select from pg_constraint k join secured s on s.oid = k.confrelid where k.conrelid = u.oid))
    ) r (place, reason)
  order by r.place, r.reason
  limit 1;
$$;
