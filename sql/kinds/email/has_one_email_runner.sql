-- Tells a runner whether it sends all the mail. A tenant-bound login does not see the runners of other tenants, so it
-- can never be sure. Nor can any runner if another kind shares the max_running of email_send. That kind probably uses
-- the same server, and would find its place there taken by an idle session.
create or replace function mdm.has_one_email_runner()
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  return mdm.bound_tenants() is null and mdm.count_runners('email_send') is not distinct from 1 and not exists (
    select
    from mdm.aa_job_kind k
    join mdm.aa_job_shared_limit s on s.name = k.shared_limit
    join mdm.aa_job_kind other on other.shared_limit = s.name and other.job_kind <> k.job_kind
    where k.job_kind = 'email_send'
      and s.max_running is not null);
end
$$;

comment on function mdm.has_one_email_runner() is
  'Returns whether exactly one live runner serves email_send, so that its idle SMTP sessions keep no other runner '
  'from the mail server. Always false for a tenant-bound login, while email_send shares a max_running with another '
  'kind, and on a standby.';
