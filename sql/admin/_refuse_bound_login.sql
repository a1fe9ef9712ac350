-- What all tenants share is not for a login that is bound to some of them: a shorter retention, for instance, would delete the jobs of the others.
create or replace function mdm._refuse_bound_login()
returns void
language plpgsql
as $$
begin
  if mdm.bound_tenants() is not null then
    perform mdm._raise('MJ007', format('%s may not change a job kind', session_user),
      'The login is bound to tenants, and kinds are shared by all tenants.', 'Use a login that is not bound to tenants.');
  end if;
end
$$;

comment on function mdm._refuse_bound_login() is 'Raises MJ007 for a login that is bound to tenants. Private.';
