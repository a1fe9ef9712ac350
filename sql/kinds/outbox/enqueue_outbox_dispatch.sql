-- Each statement that writes events enqueues an outbox_dispatch in the same transaction, so a run always follows their
-- commit. It has no idempotency key, which would make the writers wait for each other. The job has no tenant, unless
-- the login is bound to tenants and may enqueue only for those.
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
  'Statement trigger for aa_outbox_event, after insert. Enqueues outbox_dispatch. Does nothing while the kind is '
  'disabled. Runs as the schema owner.';
