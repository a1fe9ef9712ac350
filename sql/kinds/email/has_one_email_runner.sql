-- Tells a runner whether it sends all the mail. A tenant-bound login does not see the runners of other tenants, so it
-- can never be sure.
create or replace function mdm.has_one_email_runner()
returns boolean
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  return mdm.bound_tenants() is null and mdm.count_runners('email_send') is not distinct from 1;
end
$$;

comment on function mdm.has_one_email_runner() is
  'Returns whether exactly one live runner serves email_send, so that its idle SMTP sessions keep no other runner '
  'from the mail server. Always false for a tenant-bound login, and on a standby.';
