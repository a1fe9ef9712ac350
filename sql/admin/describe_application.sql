-- Two applications may give a kind the same name by accident. Registration records who declares what, so that it can
-- warn of that, and leave the other application's schedules alone.
create or replace function mdm.describe_application(p_name text, p_kinds text[], p_options jsonb default '{}')
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_replaced constant text[] := array(select jsonb_array_elements_text(p_options -> 'replaces'))
    || array(select p_name where cardinality(p_kinds) = 0);
begin
  perform mdm.require_isolation();
  perform mdm._refuse_bound_login();
  if coalesce(p_name, '') = '' then
    raise exception using errcode = 'MJ005', message = 'p_name is empty',
      hint = 'Pass the name of the application.';
  end if;
  update mdm.aa_job_declaration d
  set applications = array(select p_name where d.job_kind = any (p_kinds)) || array(
    select a.name
    from unnest(d.applications) with ordinality a (name, place)
    where a.name <> all (c_replaced || p_name)
    order by a.place)
  where d.job_kind = any (array(
    select o.job_kind
    from mdm.aa_job_declaration o
    where o.job_kind = any (p_kinds)
      or o.applications && c_replaced
    order by o.job_kind  -- so that two registrations cannot deadlock
    for no key update));
end
$$;

comment on function mdm.describe_application(text, text[], jsonb) is
  'Records that an application declares these kinds, after declare_job_kind. The option replaces lists the '
  'applications whose earlier records are removed, such as this one and its former name. With no kinds, the '
  'application is forgotten. Errors: MJ005 empty name; MJ007 the login is bound to tenants.';
