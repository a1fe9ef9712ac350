-- The jobs without the tenant policy, for statements that run once per job, where the policy would double the cost.
-- Their callers check mdm.bound_tenants() themselves. The views belong to mdm_platform, which the policy exempts. They
-- are empty for everybody but the owner of aa_job, because pg_read_all_data can read any view. The filter recognizes
-- the owner by its implicit grant option, since a dump without owners changes the name. Without roles the policy
-- applies.
--
-- They name their columns, so that an application can add columns to aa_job and drop them again. They are created only
-- when needed, because replacing them blocks every claim.
do $$
declare
  c_columns constant text[] := '{id, tenant_id, job_kind, status, priority, available_at, payload, context, attempts,
    max_attempts, idempotency_key, key_no, lease_no, claimed_by, claimed_at, heartbeat_at, claimed_together, run_alone,
    releases, recoveries, last_error, created_at, completed_at, lock_key, limited_by, due_at, turn_of}';
  c_filter constant text := case when pg_temp.uses_roles()
    then $filter$where has_table_privilege('mdm.aa_job'::regclass, 'trigger with grant option')$filter$ end;
begin
  -- Version 0.1.0 included the application's columns.
  if exists (
    select
    from pg_catalog.pg_attribute a
    where a.attrelid = to_regclass('mdm._all_jobs')
      and a.attname <> all (c_columns))
  then
    drop view mdm._all_jobs;
  end if;
  if to_regclass('mdm._all_jobs') is null then
    execute format('create view mdm._all_jobs as select %s from mdm.aa_job j %s',
      array_to_string(c_columns, ', '), c_filter);
  end if;
  -- Running calls of 0.1.0 rely on the columns of _all_jobs, so the whole row needs a second view.
  if to_regclass('mdm._all_jobs_whole') is null then
    execute format('create view mdm._all_jobs_whole as select %s, j as job from mdm.aa_job j %s',
      array_to_string(c_columns, ', '), c_filter);
  end if;
  call pg_temp.if_roles_are_used('grant select, insert, update on mdm._all_jobs, mdm._all_jobs_whole to mdm_owner');
end
$$;

comment on view mdm._all_jobs is 'The jobs of all tenants, for security definer functions. Private.';
comment on view mdm._all_jobs_whole is 'Like _all_jobs, plus the whole row of aa_job in the column job. Private.';
