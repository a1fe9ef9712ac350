-- The tables that grow until they are given a retention. A tenant-bound login sees none, because the sizes cover all
-- tenants.
create or replace function mdm.table_retention()
returns table (table_name text, retention interval, size_bytes bigint)
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select r.table_name, r.retention,
    mdm._table_bytes(to_regclass(concat(case when strpos(r.table_name, '.') = 0 then 'mdm.' end, r.table_name)))
  from mdm.aa_job_retention r
  where mdm._may_have_retention(r.table_name)
    and (select mdm.bound_tenants()) is null
  order by r.table_name;
$$;

comment on function mdm.table_retention() is
  'Lists the tables that mdm.set_retention accepts, with their retention (NULL: forever) and their size '
  'including indexes. Returns nothing for a login that is bound to tenants.';
