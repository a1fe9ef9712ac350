-- The functions run as the tables' owner, so the tenant policies bind them only while row-level security is forced.
-- Forcing it breaks the owner's plain pg_dump, so it starts with the transaction that binds the first login.
--
-- Until then the policy aa_job_all exempts everybody, because a policy that names a role cannot be restored on a server
-- without it. From then on it exempts only the owner of _all_jobs.
create or replace function mdm.force_row_security()
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
-- This clause also restores the caller's value on return.
set lock_timeout = '1500ms'
as $$
declare
  c_deadline constant timestamptz := clock_timestamp() + interval '1 minute';
  -- row_security_active sees the current catalog, whatever the transaction's snapshot.
  c_tables constant regclass[] := array(
    select t.id from mdm._tenant_tables() t (id) where not row_security_active(t.id));
  -- The snapshot may show an earlier state of the policy, so it is also restricted whenever aa_job is not forced.
  c_must_restrict constant boolean := exists (
    select
    from pg_policy p
    where p.polrelid = 'mdm.aa_job'::regclass
      and p.polname = 'aa_job_all'
      and (0 = any (p.polroles) or p.polrelid = any (c_tables)));
  c_exempt constant regrole := (select c.relowner from pg_class c where c.oid = to_regclass('mdm._all_jobs'));
  v_table regclass;
begin
  if (select r.rolsuper or r.rolbypassrls from pg_roles r where r.rolname = current_user) then
    raise exception using errcode = 'MJ007',
      message = format('tenants cannot be isolated, because %I bypasses row-level security', current_user),
      detail = 'The functions of mdm jobs run as that role.',
      hint = 'Bound logins need an owner without SUPERUSER and BYPASSRLS: see '
        'docs/reference/health.md#an-owner-that-bypasses-row-level-security.';
  end if;
  loop
    begin
      -- Queue for the first table only: waiting for a second one could deadlock with a job.
      set local lock_timeout = '1500ms';
      foreach v_table in array c_tables loop
        execute format('alter table %s force row level security', v_table);
        set local lock_timeout = '1ms';
      end loop;
      if c_must_restrict then
        v_table := 'mdm.aa_job';
        -- In a copy without owners, the view belongs to the role that the tenant policy has to bind.
        execute case
          when c_exempt = mdm._owner() then 'drop policy if exists aa_job_all on mdm.aa_job'
          else format('alter policy aa_job_all on mdm.aa_job to %s', c_exempt)
        end;
      end if;
      exit;
    exception
      when lock_not_available then
        if clock_timestamp() > c_deadline then
          raise exception using errcode = '55P03',
            message = format('binding the first login needs a lock on %s', v_table),
            hint = 'Try again when long transactions have ended.';
        end if;
        perform pg_sleep(random());
    end;
  end loop;
end
$$;

comment on function mdm.force_row_security() is
  'Forces row-level security on the tables that have a tenant policy. Binding a login calls it. '
  'Raises MJ007 if the owner of the functions bypasses row-level security.';
