-- The role that the security definer functions run as.
create or replace function mdm._owner()
returns regrole
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select c.relowner::regrole
  from pg_class c
  where c.oid = 'mdm.aa_job'::regclass;
$$;

comment on function mdm._owner() is
  'mdm_owner, or the installing login in an installation without roles. Private.';
