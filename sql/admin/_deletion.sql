-- Deleting jobs, and cleaning up the work that they leave unfinished.

-- Calls the cleanup_function of each kind for these jobs, which are not done. Raises 55P03 if a row that it needs is
-- locked.
-- When such a job is deleted or replayed, whatever it was working on must not stay in progress, because nothing would
-- finish it. Only the kind knows what that is.
create or replace function mdm._run_cleanup_hooks(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
-- In a custom plan, an empty array would satisfy the predicate of any partial index, and one of them would be scanned.
set plan_cache_mode = force_generic_plan
-- Shorter than deadlock_timeout: a session that has locked a row of the kind may be waiting for the caller's job.
set lock_timeout = '500ms'
set jit = off
as $$
declare
  v_kind record;
begin
  for v_kind in
    select k.cleanup_function, array_agg(j.id order by j.id) as job_ids
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.id = any (p_job_ids)
      and k.cleanup_function is not null
    group by k.job_kind, k.cleanup_function
    order by k.job_kind
  loop
    execute format('select %s($1)', mdm._find_hook(v_kind.cleanup_function, 'bigint[]', 'int'))
    using v_kind.job_ids;
  end loop;
end
$$;

-- Deletes locked jobs and everything that belongs to them, such as their steps and waits.
-- The cleanup functions of their kinds are called first, for the jobs that are not done. The caller writes the audit.
create or replace function mdm._erase_jobs(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_undone bigint[] := array(select j.id from mdm.aa_job j where j.id = any (p_job_ids) and j.status <> 'done');
begin
  if v_undone <> '{}' then
    perform mdm._run_cleanup_hooks(v_undone);
  end if;

  perform mdm._end_pending_results(p_job_ids,
    array_fill('the job was deleted before its handler returned'::text, array[coalesce(cardinality(p_job_ids), 0)]));
  perform mdm._note_secret_keys(array_agg(j.id), array_agg(d.id))
  from mdm.aa_job j
  cross join lateral (
    select i.child_id from mdm.aa_job_wait_item i where i.job_id = j.id
    union all
    select c.job_id from mdm.aa_job_continuation c where c.first_id = j.id) d (id)
  where j.id = any (p_job_ids)
    and (j.job_kind = any (array(select k.job_kind from mdm.aa_job_kind k where k.redact <> '{}'))) is true
  having count(*) > 0;
  perform mdm._erase_waits(p_job_ids);
  perform mdm._save_handover_outcomes(p_job_ids);
  delete from mdm.aa_job_step s where s.job_id = any (p_job_ids);
  delete from mdm.aa_job_expiry e where e.job_id = any (p_job_ids);
  delete from mdm.aa_job_refusal r where r.job_id = any (p_job_ids);
  delete from mdm.aa_job_refused_reaction r where r.job_id = any (v_undone);
  delete from mdm.aa_job j where j.id = any (p_job_ids);
  perform mdm._erase_continuations(p_job_ids);
end
$$;

-- Cancels the dead jobs that these deleted jobs of kinds with strict_order had superseded.
-- A dead job stops blocking its lock key once a newer job has its idempotency key, and later jobs run. Without that
-- newer job it would block the key again, and a replay would be out of order.
create or replace function mdm._cancel_former_blockers(p_deleted mdm.aa_job[], p_actor_principal_id uuid)
returns void
language plpgsql
as $$
declare
  c_ids constant bigint[] := array(
    select j.id
    from mdm.aa_job j
    where j.id = any (array(
        select n.o_id
        from unnest(p_deleted) d
        cross join lateral mdm._newest_of_key(d.tenant_id, d.job_kind, d.idempotency_key) n
        where n.o_key_no < d.key_no))
      and mdm._is_dead_blocker(j) is true
    for update skip locked);
begin
  perform mdm._stop_locked(c_ids, 'superseded by a job that was discarded', p_actor_principal_id);
end
$$;

-- Deletes locked jobs. Each one that was not done leaves a snapshot in the audit log, redacted as its kind requires.
create or replace function mdm._delete_jobs(p_job_ids bigint[], p_reason text, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_successors constant mdm.aa_job[] := array(
    select j
    from mdm.aa_job j
    where j.id = any (p_job_ids)
      and (j.key_no > 0 and j.job_kind = any (mdm._strict_kinds())) is true);
begin
  insert into mdm.aa_audit_log (
    occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
  select clock_timestamp(), 'job_discard', (select mdm._audited(mdm._actor(p_actor_principal_id))), session_user,
    g.tenant_id, 'job', g.id::text,
    jsonb_strip_nulls(jsonb_build_object(
      'job_kind', g.job_kind,
      'status', g.status,
      'attempts', g.attempts,
      'last_error', g.last_error,
      'idempotency_key', g.idempotency_key,
      'created_at', g.created_at,
      'reason', p_reason))
      || mdm._with_person(jsonb_build_object('payload', mdm._redact(g.payload, coalesce(k.redact, '{}'), 0)))
  from mdm.aa_job g
  left join mdm.aa_job_kind k on k.job_kind = g.job_kind
  where g.id = any (p_job_ids)
    and g.status <> 'done';
  perform mdm._request_wake_ups(array(
    select j.id
    from mdm.aa_job j
    where j.id = any (p_job_ids)
      and (j.completed_at is null or (j.status = 'dlq' and j.job_kind = any ((select mdm._strict_kinds())::text[])))
        is true));
  perform mdm._erase_jobs(p_job_ids);
  if cardinality(c_successors) > 0 then
    perform mdm._cancel_former_blockers(c_successors, p_actor_principal_id);
  end if;
end
$$;
