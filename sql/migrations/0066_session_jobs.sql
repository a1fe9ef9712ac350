-- Lets the tenant policy of jobs follow the tenant that a session acts for. base/narrow_tenants.sql has the rule.
call pg_temp.migrate('0066_session_jobs', $migration$
call pg_temp.lock_table('mdm.aa_job');
create or replace function mdm.narrow_tenants(p_bound uuid[]) returns uuid[] stable parallel safe return p_bound;
grant execute on function mdm.narrow_tenants(uuid[]) to public;

alter policy aa_job_tenant on mdm.aa_job
  using (coalesce(
    coalesce(tenant_id, '00000000-0000-0000-0000-000000000000'::uuid) = any ((
      select mdm.narrow_tenants(array_agg(pt.tenant_id))
      from mdm.aa_principal_tenant pt
      where pt.principal_id = any (coalesce(
        nullif(array(select p.id from mdm.aa_principal p where p.role_name = session_user), '{}'),
        array(select p.id from mdm.aa_principal p where p.name = 'unknown'))))::uuid[]),
    true));
$migration$);
