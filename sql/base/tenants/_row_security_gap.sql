-- Returns why row-level security would not restrict a bound login, and the remedy, or NULLs if it would.
-- The functions and views run as the owner of aa_job, so the tenant policies must apply to that role. This function
-- reads the catalogs with the caller's snapshot, which shows the first binding together with the changes that the
-- binding has made.
create or replace function mdm._row_security_gap(out o_cause text, out o_remedy text)
language plpgsql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
declare
  v_found record;
begin
  select o.rolname as owner, o.rolsuper or o.rolbypassrls as bypasses,
    (
      select min(r.id::regrole::text)
      from pg_policy p
      cross join unnest(p.polroles) r (id)
      where p.polrelid = j.oid
        and p.polname = 'aa_job_all'
        and case when r.id <> 0 then pg_has_role(o.oid, r.id, 'usage') end) as exempt_role,
    j.relrowsecurity and j.relforcerowsecurity and s.relrowsecurity and s.relforcerowsecurity
      and not exists (
        select from pg_policy p where p.polrelid = j.oid and p.polname = 'aa_job_all' and 0 = any (p.polroles))
      as is_enforced
  into v_found
  from pg_class j
  join pg_class s on s.oid = 'mdm.aa_job_schedule'::regclass
  join pg_roles o on o.oid = j.relowner
  where j.oid = 'mdm.aa_job'::regclass;

  if not v_found.bypasses and v_found.exempt_role is null then
    if not v_found.is_enforced then
      o_cause := 'the tenant policies are missing or not enforced';
      o_remedy := 'Repeat the installation, which restores them: see docs/reference/health.md#repair-an-installation.';
    end if;
  elsif v_found.owner <> 'mdm_owner' and to_regprocedure('mdm._no_roles()') is null then
    o_cause := format('this database was restored without its owners, and the tenant policies do not apply to %I',
      v_found.owner);
    o_remedy := 'Repeat the installation, which restores them: see docs/reference/health.md#repair-an-installation.';
  elsif v_found.bypasses then
    o_cause := format('%I owns the queue and bypasses row-level security', v_found.owner);
    o_remedy := 'Bound logins need an owner without SUPERUSER and BYPASSRLS: see '
      'docs/reference/health.md#an-owner-that-bypasses-row-level-security.';
  else
    o_cause := format('%I owns the queue and is exempt from the tenant policy', v_found.owner);
    o_remedy := format('End its membership in %s.', v_found.exempt_role);
  end if;
end
$$;
