-- Enqueues a job for a trigger, whose work belongs to no tenant. No role is granted this.
-- The job gets none, whichever tenant the session acts for: that tenant may be being deleted, and must not see a job
-- that works for the others too. Only a bound login, which may enqueue for nobody else, gives the job one of its own:
-- the one that it acts for, if any.
--
-- The setting mdm.enqueued_once only says where to look for this transaction's job. Any session can set it, and a
-- pooler can pass it on, so the job counts only if it is just what this call would enqueue.
-- A SERIALIZABLE transaction does not look. Its read would lock the index page that all new jobs go to, and concurrent
-- writers would fail each other's commits.
create or replace function mdm.enqueue_once(p_job_kind text)
returns void
language plpgsql
as $$
declare
  c_acts_for constant text := current_setting(mdm.active_tenant_setting(), true);
  c_job_id constant bigint := substring(current_setting('mdm.enqueued_once', true) from '^[0-9]{1,18}$')::bigint;
  c_bound constant uuid[] := mdm.login_tenants();
  v_tenant_id uuid := nullif(c_bound[1], '00000000-0000-0000-0000-000000000000');
begin
  if c_acts_for <> '' then
    if v_tenant_id is not null then
      v_tenant_id := case when c_acts_for::uuid = any (c_bound) then c_acts_for::uuid else v_tenant_id end;
    end if;
    perform set_config(mdm.active_tenant_setting(), '', true);
  end if;
  if c_job_id is not null
    and current_setting('transaction_isolation') <> 'serializable'
    and mdm._is_own_plain_job(c_job_id, p_job_kind, v_tenant_id)
  then
    perform mdm._notify_runners(p_job_kind);  -- one may have become idle since
  else
    perform set_config('mdm.enqueued_once', mdm.enqueue_job(p_job_kind, '{}', v_tenant_id)::text, true);
  end if;
  if c_acts_for <> '' then
    perform set_config(mdm.active_tenant_setting(), c_acts_for, true);
  end if;
end
$$;

comment on function mdm.enqueue_once(text) is
  'Enqueues a job without a payload, unless the job of this transaction''s last call is the same, and still pending. '
  'Under SERIALIZABLE, each call enqueues. The job has no tenant, unless the login is bound. Call it in a trigger '
  'that runs as mdm_owner. Errors: MJ003 unknown or disabled kind.';
