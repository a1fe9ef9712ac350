-- The functions run as the tables' owner, so the tenant policies bind them only while row-level security is forced.
-- Forcing it breaks the owner's plain pg_dump, so it starts with the transaction that binds the first login.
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
  v_table regclass;
begin
  if (select r.rolsuper or r.rolbypassrls from pg_roles r where r.rolname = current_user) then
    perform mdm._raise('MJ007',
      format('tenants cannot be isolated, because %I bypasses row-level security', current_user),
      'The functions of mdm jobs run as that role.',
      'Install with roles, or as a login without SUPERUSER and BYPASSRLS.');
  end if;
  loop
    begin
      -- Queue for the first table only: waiting for a second one could deadlock with a job.
      set local lock_timeout = '1500ms';
      foreach v_table in array c_tables loop
        execute format('alter table %s force row level security', v_table);
        set local lock_timeout = '1ms';
      end loop;
      exit;
    exception
      when lock_not_available then
        if clock_timestamp() > c_deadline then
          perform mdm._raise('55P03', format('binding the first login needs a lock on %s', v_table), null,
            'Try again when long transactions have ended.');
        end if;
        perform pg_sleep(random());
    end;
  end loop;
end
$$;

comment on function mdm.force_row_security() is
  'Forces row-level security on the tables that have a tenant policy. Binding a login calls it. '
  'Raises MJ007 if the owner of the functions bypasses row-level security.';
