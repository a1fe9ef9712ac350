-- The job table of a platform's former queue.

-- Locks that table against writers. Errors: MJ005 it is our table, MJ007 the caller cannot see all jobs.
create or replace function mdm._lock_former_queue(p_table regclass)
returns void
language plpgsql
as $$
begin
  if p_table is null or p_table = 'mdm.aa_job'::regclass then
    raise exception using errcode = 'MJ005', message = 'p_table must be the job table of your former queue',
      hint = 'Pass the name that you gave it, such as mdm.platform_aa_job.';
  elsif mdm.bound_tenants() is not null then
    raise exception using errcode = 'MJ007', message = format('%s sees only the jobs of some tenants', session_user),
      hint = 'Use the installer''s login, in a session that acts for no tenant.';
  end if;
  execute format('lock table %s in exclusive mode', p_table);
  perform mdm._refuse('MJ007', h.o_problem,
    'Give that table a policy `to mdm_owner using (true)`, and keep restrictive policies to your application''s roles.')
  from mdm._hiding_policies(p_table, current_user, '{select, insert, update}') h;
end
$$;

-- Returns the kinds whose jobs follow from the platform's tables, or from maintenance, so that none has to move.
create or replace function mdm._derived_kinds()
returns text[]
language sql
immutable
parallel safe
as $$
  select '{bulk_import, reindex, virus_scan, index_sync, gin_backfill, outbox_dispatch, cleanup_jobs}'::text[];
$$;

-- Returns the query for the jobs of that table that matter, oldest first. Its parameter begins the last_error of the
-- rows that an earlier call has closed.
-- A platform may have used a key again. Only a key's newest generation runs, so that must be the waiting job, and any
-- other waiting job gives the key up. is_taken says that one of our jobs has the key already.
create or replace function mdm._former_jobs_query(p_table regclass, p_payload text)
returns text
language sql
stable
parallel safe
as $$
  -- created_at is unqualified on purpose: where the table has no such column, it refers to the outer row.
  select format($query$
    select o.*, k.job_kind is not null and k.job_kind <> all (mdm._derived_kinds()) as can_move,
      row_number() over same_key - 1 as key_no,
      o.status = 'pending' and lead(o.status, 1, '') over same_key = 'pending' as has_newer,
      o.idempotency_key is not null
        and (mdm._newest_of_key(o.tenant_id, o.job_kind, o.idempotency_key)).o_id is not null as is_taken
    from (select null::timestamptz) absent (created_at)
    cross join lateral (
      select id::text, tenant_id::uuid, job_kind::text, replace(status::text, 'running', 'pending') as status,
        priority::int, attempts::int, max_attempts::int, available_at::timestamptz, completed_at::timestamptz,
        last_error::text, nullif(idempotency_key::text, '') as idempotency_key,
        coalesce(created_at, available_at, now()) as created_at,
        case when status::text = 'done' or job_kind::text = any (mdm._derived_kinds()) then '{}' else (%s
          )::jsonb end as payload
      from %s) o
    left join mdm.aa_job_kind k on k.job_kind = o.job_kind
    -- A done job matters only for its key, and only for as long as we would have kept it.
    where o.status <> 'done'
      or octet_length(o.idempotency_key) <= 255
        and starts_with(o.last_error, $1) is not true
        and (k.retention_done >= '0' and coalesce(o.completed_at, o.created_at) < now() - k.retention_done) is not true
    window same_key as (
      partition by o.tenant_id, o.job_kind, o.idempotency_key order by o.status = 'pending', o.created_at, o.id)
    order by o.created_at, o.id
  $query$, p_payload, p_table);
$$;

-- Inserts a job of that table into ours, and returns its new ID. Errors: MJ005 the job is invalid.
-- A job that has ended need only fit the table. It gets the audit row of its end, which the invariants demand.
create or replace function mdm._insert_former_job(p_job mdm.aa_job, p_old_id text)
returns bigint
language plpgsql
as $$
declare
  c_waits constant boolean := p_job.status = 'pending';
  c_payload constant jsonb := coalesce(
    case p_job.job_kind when 'email_send' then jsonb_strip_nulls(p_job.payload) else p_job.payload end, 'null');
  c_kind constant mdm.aa_job_kind := (select k from mdm.aa_job_kind k where k.job_kind = p_job.job_kind);
  c_problem constant text := mdm._job_problem(true, c_waits and c_kind.tenant_required, true,
    not c_waits or p_job.tenant_id is null or exists (select from mdm.aa_tenant t where t.id = p_job.tenant_id),
    c_payload, p_job.tenant_id, p_job.idempotency_key, null, null, case when c_waits then p_job.available_at end,
    null, null);
  v_job_id bigint;
begin
  if c_problem is not null then
    perform mdm._raise_invalid_job(c_problem, '', p_job.job_kind, c_payload, p_job.tenant_id, p_job.idempotency_key,
      null, null, p_job.available_at, null);
  elsif c_waits and p_job.job_kind = 'email_send' then
    perform mdm._check_email(c_payload);
  end if;

  insert into mdm.aa_job (
    tenant_id, job_kind, status, priority, available_at, payload, attempts, max_attempts, idempotency_key, key_no,
    last_error, created_at, completed_at, turn_of)
  values (p_job.tenant_id, p_job.job_kind, p_job.status, coalesce(p_job.priority, c_kind.priority),
    coalesce(p_job.available_at, p_job.created_at), c_payload, greatest(p_job.attempts, 0),
    -- A waiting job must have an attempt left.
    greatest(coalesce(p_job.max_attempts, c_kind.max_attempts), p_job.attempts + c_waits::int, 1),
    p_job.idempotency_key, case when p_job.idempotency_key is null then 0 else p_job.key_no end,
    mdm.cut_bytes(p_job.last_error, mdm._max_error_bytes()), p_job.created_at,
    case when not c_waits then coalesce(p_job.completed_at, p_job.created_at) end,
    mdm._turn_of(mdm._is_fair(c_kind), p_job.tenant_id))
  returning id into v_job_id;
  perform mdm.write_audit(
    case p_job.status when 'pending' then 'job_enqueued' when 'failed' then 'job_stop' else 'job_' || p_job.status
      end::mdm.audit_action,
    null, p_job.tenant_id, 'job', v_job_id::text,
    jsonb_build_object('job_kind', p_job.job_kind, 'adopted_from', p_old_id));
  return v_job_id;
end
$$;
