-- Warns of the pending migrations that index a large table, because its writers wait until they are done. List every
-- such migration here. `jobrunner migrate --check` runs this too, so it must not write or use temporary routines.
do $$
declare
  c_large_bytes constant bigint := 50 * 1024 * 1024;  -- about 100,000 jobs, which take up to a second
  v_applied text[] := array[]::text[];
  v_build record;
begin
  if to_regclass('mdm.aa_schema_migration') is not null then
    v_applied := array(select m.id from mdm.aa_schema_migration m);
  end if;
  for v_build in
    select b.migration, b.table_name, b.index_name, b.definition, s.bytes
    from (values
      ('0011_failed_attempts', 'aa_job_step', 'ix_aa_job_step_attempt', null),
      ('0020_key_order', 'aa_job', 'ix_aa_job_key_order', null),
      ('0024_floor_triggers', 'aa_job', 'ix_aa_job_parked', null),
      ('0032_value_tenants', 'aa_job_value', 'ux_aa_job_value_name', null),
      -- Only a migration that accepts an existing index has its definition here.
      ('0055_tenant_history', 'aa_job', 'ix_aa_job_tenant_history',
        '(tenant_id, job_kind, status, id) where tenant_id is not null and completed_at is not null')
    ) b (migration, table_name, index_name, definition)
    cross join lateral pg_relation_size(to_regclass('mdm.' || b.table_name)) s (bytes)
    where b.migration <> all (v_applied)
      and s.bytes >= c_large_bytes
      and not exists (
        select from pg_catalog.pg_index i where i.indexrelid = to_regclass('mdm.' || b.index_name) and i.indisvalid)
    order by b.migration
  loop
    raise warning 'migration % builds an index on mdm.% (%), and writes to the queue wait meanwhile: expect a few '
      'seconds for each million rows', v_build.migration, v_build.table_name, pg_size_pretty(v_build.bytes)
      using hint = case
        when v_build.definition is null then 'Upgrade at a quiet time. It is safe to interrupt the upgrade.'
        else concat('It is safe to interrupt the upgrade. To avoid the wait, first run this as the installer: ',
          -- An earlier attempt has left an invalid index.
          'drop index concurrently ' || to_regclass('mdm.' || v_build.index_name)::text || '; ',
          format('create index concurrently %I on mdm.%I %s', v_build.index_name, v_build.table_name,
            v_build.definition))
      end;
  end loop;
end
$$;
