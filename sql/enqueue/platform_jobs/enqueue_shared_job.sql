-- Enqueues the work that follows a change to data that all tenants share. Such a job has no tenant, which enqueue_job
-- refuses to a bound session. No role is granted this function: it is for triggers that run as our owner, where the
-- privilege to change the data has been checked already.
--
-- The idempotency key names the transaction. With a common key, writers would wait for each other's job, and could
-- deadlock.
create or replace function mdm.enqueue_shared_job(p_job_kind text, p_payload jsonb, p_lock_key text)
returns bigint
language plpgsql
as $$
declare
  -- The time keeps the key unique after a restore on another server, which uses the same transaction IDs again.
  c_key constant text := format('%s/%s/%s/%s', p_lock_key, pg_current_xact_id(), extract(epoch from now()),
    left(encode(sha256(jsonb_send(p_payload)), 'hex'), 32));
  v_kind mdm.aa_job_kind;
  v_problem text;
  v_generations int;
  v_job_id bigint;
begin
  -- A test may run the job within the transaction, and then make another change.
  select count(*), max(j.id) filter (where j.status = 'pending')
  into v_generations, v_job_id
  from mdm._all_jobs j
  where j.tenant_id is null
    and j.job_kind = p_job_kind
    and j.idempotency_key = c_key;
  if v_job_id is not null then
    return v_job_id;
  end if;
  if not exists (select from mdm.aa_job_kind k where k.job_kind = p_job_kind) then
    perform mdm._restore_kind(p_job_kind);
  end if;
  select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = p_job_kind;
  v_problem := mdm._job_problem(v_kind.enabled, false, true, true, p_payload, null, c_key, null, null, null, null,
    p_lock_key);
  if v_problem is not null then
    perform mdm._raise_invalid_job(v_problem, '', p_job_kind, p_payload, null, c_key, null, null, null, p_lock_key);
  end if;

  insert into mdm._all_jobs (
    job_kind, priority, available_at, payload, max_attempts, lock_key, turn_of, idempotency_key, key_no)
  values (p_job_kind, v_kind.priority, clock_timestamp(), coalesce(p_payload, '{}'), v_kind.max_attempts, p_lock_key,
    mdm._turn_of(mdm._is_fair(v_kind), null), c_key, v_generations)
  returning id into v_job_id;
  if v_kind.audit_level = 'full' then
    perform mdm.write_audit('job_enqueued', null, null, 'job', v_job_id::text,
      jsonb_build_object('job_kind', p_job_kind, 'idempotency_key', c_key));
  end if;
  perform mdm._notify_runners(p_job_kind);
  return v_job_id;
end
$$;

comment on function mdm.enqueue_shared_job(text, jsonb, text) is
  'Enqueues a job without a tenant, and returns its id, even for a bound session, which enqueue_job refuses with '
  'MJ007. A transaction gets one job for each kind, lock key and payload, and waits for no other '
  'transaction. Call it in a trigger that runs as mdm_owner, after a change to data that tenants share. Errors: MJ003 '
  'unknown or disabled kind, MJ005 invalid argument.';
