-- Row-level security does not apply in every copy of a database, and nothing tells a query that. So each security
-- definer function that a client may call makes this check before it returns or raises anything about a job, itself or
-- through bound_tenants or a helper. Each view has it as a condition, and calls it with its reader's privileges, which
-- is why everybody may.
--
-- A stable function must call this one, even if it calls bound_tenants too. Its tenant policies read the bindings with
-- the snapshot of the calling statement. If that is older than a rewrite or TRUNCATE of their tables, they find none,
-- which means all tenants. This function is stable so that it sees what they see.
create or replace function mdm.require_isolation()
returns boolean
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  -- False if the session's tenant alone restricts it as much.
  c_needs_bindings constant boolean := mdm.bound_tenants() is distinct from mdm.narrow_tenants(null);
begin
  if c_needs_bindings then  -- on its own, so that other logins run no query
    if not (exists (select from mdm.aa_principal) and exists (select from mdm.aa_principal_tenant)) then
      raise exception using errcode = '40001',
        message = 'the table of principals or of their tenants was rewritten meanwhile, so try again',
        detail = 'The login might have seen the jobs of all tenants.',
        hint = 'Repeat the statement, or its whole transaction.';
    end if;
  end if;
  return true;
end
$$;

comment on function mdm.require_isolation() is
  'Returns true, unless the login is bound to tenants and row-level security would not restrict it, as in a dump that '
  'was restored without its owners. Call it first in your own functions that run as mdm_owner and read jobs. '
  'Errors: MJ007 tenants are not isolated; 40001 the login is bound, and the table of principals or of bindings was '
  'rewritten during the statement, so try again.';
