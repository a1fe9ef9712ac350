-- Looks for capitals in a platform's suppression list. Our stand-in has a constraint against them.
-- It runs as the owner, because the logins of `jobrunner doctor` may not read the list, and so it names no address.
create or replace function mdm.check_suppression_list()
returns table (finding text, remedy text, details jsonb)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
declare
  c_limit constant int := 1000000;
  v_tenants uuid[];
  v_count bigint;
  v_has_capitals boolean;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_email_suppression}');
  v_tenants := mdm.bound_tenants();
  -- Recipients are ASCII, for which this collation is enough, and much faster.
  select count(*), bool_or(a.address <> lower(a.address))
  into v_count, v_has_capitals
  from (
    select s.address::text collate ucs_basic
    from mdm.aa_email_suppression s
    where coalesce(s.tenant_id = any (v_tenants), true)
      and 'mdm_platform' <> (
        select pg_get_userbyid(c.relowner)
        from pg_catalog.pg_class c
        where c.oid = 'mdm.aa_email_suppression'::regclass)
    limit c_limit + 1) a (address);
  return query
    select 'mdm.aa_email_suppression holds addresses with capitals, which still get mail in any other spelling',
      'Give us the list in lower case, with a view. See "Suppressed addresses with capitals" in the manual.',
      '{}'::jsonb
    where v_has_capitals
    union all
    select format('no capitals in %s addresses of mdm.aa_email_suppression; the others were not checked', c_limit),
      null, '{}'
    where not v_has_capitals and v_count > c_limit;
end
$$;

comment on function mdm.check_suppression_list() is
  'For migrate and doctor. Returns a finding and a remedy if the suppression list holds capitals, and a finding alone '
  'if the list was too long to check completely. It reads up to a million addresses. details is reserved.';
