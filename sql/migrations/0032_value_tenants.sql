-- Each tenant has its own names for shared values.
call pg_temp.migrate('0032_value_tenants', $migration$
call pg_temp.lock_table('mdm.aa_job_value');
-- The primary key stays, because the parts refer to it and calls in flight name it in ON CONFLICT. New rows get a
-- random one, so no stored row has to change.
alter table mdm.aa_job_value
  add column given_name text,
  alter column name set default gen_random_uuid()::text;

-- squawk-ignore require-concurrent-index-creation
create unique index ux_aa_job_value_name on mdm.aa_job_value (coalesce(given_name, name), tenant_id) nulls not distinct;

comment on column mdm.aa_job_value.name is 'Identifies the row: a random key, or the name of a value from 0.4.0.';
comment on column mdm.aa_job_value.given_name is 'The name of the value within its tenant; NULL = as in name.';
comment on index mdm.ux_aa_job_value_name is 'Finds values by name, and allows one for each name and tenant.';
$migration$);
