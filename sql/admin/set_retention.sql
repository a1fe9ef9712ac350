-- Lets maintenance delete the old rows of a table. Nothing is deleted until an administrator calls this.
create or replace function mdm.set_retention(
  p_table_name text,
  p_retention interval,
  p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  -- The minimum also catches a forgotten unit: '90' means 90 seconds.
  c_shortest constant interval := interval '1 day';
  c_longest constant interval := interval '100 years';
begin
  perform mdm.require_isolation();
  perform mdm._restore_seed(p_may_wait => true);
  if mdm.bound_tenants() is not null then
    raise exception using errcode = 'MJ007',
      message = format('%s may not change the retention of a table', session_user),
      detail = 'The login is bound to tenants, and the table is shared by all tenants.',
      hint = mdm._binding_hint('Use a login that is not bound to tenants.');
  elsif not exists (select from mdm.aa_job_retention r where r.table_name = p_table_name) then
    raise exception using errcode = 'MJ005', message = format('table %L has no retention setting', p_table_name),
      hint = 'Pass a table_name from mdm.table_retention(). For jobs, use mdm.set_job_kind.';
  elsif p_retention is not null and not mdm._may_have_retention(p_table_name) then
    raise exception using errcode = 'MJ007', message = format('mdm.%s belongs to the platform', p_table_name),
      hint = 'Have the platform delete its old rows.';
  elsif p_retention not between c_shortest and c_longest then
    raise exception using errcode = 'MJ005',
      message = format('retention must be between 1 day and 100 years, got %s', p_retention),
      hint = 'Pass an interval such as ''90 days'', or NULL to keep the rows forever.';
  end if;
  update mdm.aa_job_retention r
  set retention = p_retention,
    resume_after = null
  where r.table_name = p_table_name;
  perform mdm.write_audit('job_kind_changed', p_actor_principal_id, null, 'job_retention', p_table_name,
    jsonb_build_object('retention', coalesce(p_retention::text, 'forever')));
end
$$;

comment on function mdm.set_retention(text, interval, uuid) is
  'Sets how long maintenance keeps the rows of a table that mdm.table_retention lists: 1 day to 100 years, or NULL for '
  'forever. Audited as job_kind_changed. Errors: MJ005 unknown table or invalid retention; MJ007 the table is the '
  'platform''s own, or the login is bound to tenants.';
