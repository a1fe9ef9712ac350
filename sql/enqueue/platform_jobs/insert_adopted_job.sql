-- Stores a job that comes from another queue, in the state that it had there. No role is granted this.
-- A job that has ended need only fit the table. It gets the audit row of its end, which the invariants demand.
create or replace function mdm.insert_adopted_job(p_job jsonb)
returns bigint
language plpgsql
-- Otherwise the checks are planned anew for each job.
set plan_cache_mode = force_generic_plan
as $$
declare
  c_job constant mdm.aa_job := jsonb_populate_record(null::mdm.aa_job, p_job - 'id');
  c_waits constant boolean := c_job.status = 'pending';
  c_payload constant jsonb := coalesce(c_job.payload, 'null');
  c_kind constant mdm.aa_job_kind := (select k from mdm.aa_job_kind k where k.job_kind = c_job.job_kind);
  -- A disabled kind keeps the jobs that it has.
  c_problem constant text := mdm._job_problem(nullif(c_kind.job_kind is not null, false),
    c_waits and c_kind.tenant_required,
    (mdm._tenant_or_nil(c_job.tenant_id) = any (mdm.bound_tenants())) is not false,
    not c_waits or c_job.tenant_id is null or exists (select from mdm.aa_tenant t where t.id = c_job.tenant_id),
    c_payload, c_job.tenant_id, c_job.idempotency_key, null, null, case when c_waits then c_job.available_at end,
    null, null);
  v_job_id bigint;
begin
  if c_problem is not null then
    perform mdm._raise_invalid_job(c_problem, '', c_job.job_kind, c_payload, c_job.tenant_id, c_job.idempotency_key,
      null, null, c_job.available_at, null);
  end if;

  insert into mdm.aa_job (
    tenant_id, job_kind, status, priority, available_at, payload, attempts, max_attempts, idempotency_key, key_no,
    last_error, created_at, completed_at, turn_of)
  values (c_job.tenant_id, c_job.job_kind, c_job.status, coalesce(c_job.priority, c_kind.priority),
    coalesce(c_job.available_at, c_job.created_at), c_payload, greatest(c_job.attempts, 0),
    -- A waiting job must have an attempt left.
    greatest(coalesce(c_job.max_attempts, c_kind.max_attempts), c_job.attempts + c_waits::int, 1),
    c_job.idempotency_key, case when c_job.idempotency_key is null then 0 else c_job.key_no end,
    mdm.cut_bytes(c_job.last_error, mdm._max_error_bytes()), c_job.created_at,
    case when not c_waits then coalesce(c_job.completed_at, c_job.created_at) end,
    mdm._turn_of(mdm._is_fair(c_kind), c_job.tenant_id))
  returning id into v_job_id;
  perform mdm.write_audit(
    case c_job.status when 'pending' then 'job_enqueued' when 'failed' then 'job_stop' else 'job_' || c_job.status
      end::mdm.audit_action,
    null, c_job.tenant_id, 'job', v_job_id::text,
    jsonb_build_object('job_kind', c_job.job_kind, 'adopted_from', p_job ->> 'id'));
  return v_job_id;
end
$$;

comment on function mdm.insert_adopted_job(jsonb) is
  'Inserts a pending or ended job of another queue, given with the columns of aa_job, and returns its new ID. Its '
  'audit row has the old one as adopted_from. Errors: MJ003 unknown kind, MJ005 invalid job, MJ007 tenant not allowed '
  'for this login.';
