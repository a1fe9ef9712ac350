-- Returns the tenants that the login is bound to, or NULL if it is bound to none and so sees all. The tenant policies
-- and enqueue_job repeat this rule inline. A login without a principal gets the tenants of the principal "unknown",
-- which lets a platform restrict new and renamed logins. A session that narrow_tenants restricts counts as bound too,
-- here and in every caller.
--
-- It is volatile although it only reads. A stable function would keep its caller's snapshot, to which the table looks
-- empty after waiting for a rewrite or TRUNCATE.
create or replace function mdm.bound_tenants()
returns uuid[]
language plpgsql
as $$
declare
  v_tenant_ids uuid[] := mdm.login_tenants();
  v_gap record;
begin
  -- A hidden principal would give the caller's audit rows another actor.
  if mdm._may_hide_rows('mdm.aa_principal') then
    perform from mdm.aa_principal where false;  -- its lock keeps the policies as they are
    if mdm.needs_policy_check('mdm.aa_principal') then
      perform mdm.require_visible_rows('{aa_principal}');
    end if;
  end if;
  v_tenant_ids := mdm.narrow_tenants(v_tenant_ids);
  if v_tenant_ids is not null then
    v_gap := mdm._row_security_gap();
    if v_gap.o_cause is not null then
      raise exception using errcode = 'MJ007',
        message = format('%I is bound to tenants, but %s', session_user, v_gap.o_cause),
        detail = 'The login would see the jobs of all tenants.',
        hint = v_gap.o_remedy;
    end if;
  end if;
  return v_tenant_ids;
end
$$;

comment on function mdm.bound_tenants() is
  'Returns the tenants that the login is bound to, or the one that its session acts for, or NULL if it sees all. The '
  'nil UUID stands for what belongs to no tenant. Functions that run as mdm_owner use it to filter their own tables. '
  'Errors: MJ007 the login is bound, but tenants are not isolated.';
