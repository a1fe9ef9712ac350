-- The tables that grow until they are given a retention. A platform's own tables are left out, and so is everything for
-- a tenant-bound login, because the sizes cover all tenants.
create or replace function mdm.table_retention()
returns table (table_name text, retention interval, size_bytes bigint)
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select r.table_name, r.retention, mdm._table_bytes(to_regclass(format('mdm.%I', r.table_name)))
  from mdm.aa_job_retention r
  where mdm._is_stand_in(r.table_name)
    and (select mdm.bound_tenants()) is null
  order by r.table_name;
$$;

comment on function mdm.table_retention() is
  'Lists the stand-in tables that mdm.set_retention accepts, with their retention (NULL: forever) and their size '
  'including indexes. Returns nothing for a login that is bound to tenants.';
