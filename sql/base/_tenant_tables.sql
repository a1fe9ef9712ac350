-- A table is isolated by tenant if it has a policy named TABLE_tenant.
create or replace function mdm._tenant_tables()
returns setof regclass
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select c.oid::regclass
  from pg_policy p
  join pg_class c on c.oid = p.polrelid
  where c.relnamespace = 'mdm'::regnamespace
    and c.relowner = mdm._owner()
    and p.polname = c.relname || '_tenant'
  order by c.relname;
$$;

comment on function mdm._tenant_tables() is
  'The tables of the job system that have a tenant policy. Private.';
