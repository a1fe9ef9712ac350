-- Lets the tenant policy of schedules follow the tenant that a session acts for.
call pg_temp.migrate('0067_session_schedules', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
alter policy aa_job_schedule_tenant on mdm.aa_job_schedule
  using (coalesce(
    coalesce(tenant_id, '00000000-0000-0000-0000-000000000000'::uuid) = any ((
      select mdm.narrow_tenants(array_agg(pt.tenant_id))
      from mdm.aa_principal_tenant pt
      where pt.principal_id = any (coalesce(
        nullif(array(select p.id from mdm.aa_principal p where p.role_name = session_user), '{}'),
        array(select p.id from mdm.aa_principal p where p.name = 'unknown'))))::uuid[]),
    true));
$migration$);
