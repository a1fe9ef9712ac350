-- Trigger function for the outbox (S2.4): the statement that writes events enqueues one outbox_dispatch in its own transaction, so a
-- run after their commit exists by construction. No key: transactions would wait for each other's commit. The job is the platform's, or of
-- one of the tenants that the login is bound to, which may enqueue for these only.
create or replace function mdm.enqueue_outbox_dispatch()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  if mdm._is_enabled('outbox_dispatch') then
    perform mdm.enqueue_job('outbox_dispatch', p_tenant_id => (mdm.bound_tenants())[1]);
  end if;
  return null;
end
$$;

comment on function mdm.enqueue_outbox_dispatch() is
  'Statement trigger for aa_outbox_event, after insert. Enqueues outbox_dispatch. Does nothing while the kind is disabled. Runs as the '
  'schema owner.';
