-- For the dashboard's search. A platform's own table need not have the column file_name.
create or replace function mdm.find_imports(p_text text, p_tenant_id uuid default null)
returns table (
  import_id uuid, tenant_id uuid, tenant_name text, file_name text, job_id bigint, job_status mdm.job_status)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_import, aa_tenant}');
  return query execute $query$
    select f.id, f.tenant_id, (select t.name::text from mdm.aa_tenant t where t.id = f.tenant_id), f.file_name,
      f.job_id, (select j.status from mdm.aa_job j where j.id = f.job_id)
    from (
      select i.id, i.tenant_id, i.file_name::text, s.job_id
      from mdm.aa_import i
      left join mdm.aa_import_state s on s.import_id = i.id
      where strpos(lower(i.file_name::text), lower($1)) > 0
        and ($2 is null or i.tenant_id = $2)
        and ($3 is null or i.tenant_id = any ($3))
      order by s.job_id desc nulls last, i.id
      limit 10) f
    order by f.job_id desc nulls last, f.id
  $query$ using p_text, p_tenant_id, mdm.bound_tenants();
exception
  when undefined_column then
    return;
end
$$;

comment on function mdm.find_imports(text, uuid) is
  'Lists the latest ten imports with a text in their file''s name, in any letter case. job_status is NULL once the job '
  'is deleted.';
