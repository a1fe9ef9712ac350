-- A restore can lift isolation without any error: by losing the owners or the policies, or the bindings themselves.
-- `jobrunner doctor` and the installer report that. The result names no tenant, so every role may call it.
create or replace function mdm.isolation_problems()
returns table (problem text, remedy text)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select 'tenants are not isolated, because ' || g.o_cause, g.o_remedy
  from mdm._row_security_gap() g
  where g.o_cause is not null
    and (mdm.active_tenant_setting() is not null or exists (select from mdm.aa_principal_tenant))
  union all
  -- The dump's principals collide with the principal "unknown", so none of them is loaded. With triggers disabled, the
  -- bindings load without their principals, which also gives away a dump from before aa_job_origin.
  select 'a dump was loaded over an installation, so its tenant bindings, kinds and audit log may be lost',
    'If this database is not in use yet, restore into an empty one instead. Otherwise bind the logins and set the '
    'kinds again: see docs/reference/health.md#a-dump-loaded-over-an-installation.'
  where (select count(*) from mdm.aa_job_origin) > 1
    or (mdm._is_stand_in('aa_principal_tenant') and exists (
      select
      from mdm.aa_principal_tenant pt
      where not exists (select from mdm.aa_principal p where p.id = pt.principal_id))
      and not exists (select from mdm._hiding_policies('mdm.aa_principal', current_user, '{select}')))
  union all
  -- The tenant policy reads the bindings as the role that queries the table, which is the owner only in our views.
  select format('%I is bound to tenants, but sees all jobs in the table mdm.aa_job, because %s', r.rolname,
      min(h.o_problem)),
    'Revoke its privileges on the table mdm.aa_job, and grant it mdm_monitor instead.'
  from pg_roles r
  cross join unnest('{mdm.aa_principal, mdm.aa_principal_tenant}'::regclass[]) t (id)
  cross join lateral mdm._hiding_policies(t.id, r.rolname, '{select}') h
  where r.rolcanlogin
    and has_any_column_privilege(r.oid, 'mdm.aa_job', 'select')
    and exists (
      select
      from mdm.aa_principal p
      join mdm.aa_principal_tenant pt on pt.principal_id = p.id
      where p.role_name = r.rolname
        or (p.name = 'unknown' and not exists (select from mdm.aa_principal o where o.role_name = r.rolname)))
  group by r.rolname
  union all
  select format('%s may still read every tenant''s rows in the tables of mdm jobs, although %s', a.role, w.reason),
    'Run `jobrunner migrate`, which takes that access away: see docs/explanation/roles.md#the-schemas-owner.'
  from mdm._admitted_roles() a (role)
  cross join lateral mdm._why_not_admitted(a.role) w (reason)
  where w.reason is not null
    and not pg_has_role(a.role, mdm._owner(), 'usage')
    and (mdm.active_tenant_setting() is not null or exists (select from mdm.aa_principal_tenant)
      or exists (select from mdm._tables_with_policies()))
  union all
  select m.o_problem, m.o_remedy from mdm._missing_principal() m;
$$;

comment on function mdm.isolation_problems() is
  'Lists the reasons why logins that should be bound to tenants are not restricted, or have no principal, each with '
  'its remedy.';
