-- Types. New enum values must be committed before anything uses them.
call pg_temp.migrate('0002_types', $migration$

-- The life cycle of a job (S5).
do $$
begin
  create type mdm.job_status as enum ('pending', 'running', 'done', 'failed', 'dlq');
exception
  when duplicate_object then null;
end
$$;

comment on type mdm.job_status is
  'State of a job: pending (waiting), running (claimed), done (succeeded), failed (cancelled), dlq (in the dead letter queue).';

-- One element of enqueue_jobs after parsing. Private.
do $$
begin
  create type mdm._job_request as (
    ord int,
    job_kind text,
    payload jsonb,
    tenant_id uuid,
    idempotency_key text,
    on_conflict text,
    priority int,
    available_at timestamptz,
    max_attempts int,
    context jsonb);
exception
  when duplicate_object then null;
end
$$;

comment on type mdm._job_request is 'One element of enqueue_jobs after parsing. Private.';

-- Where a claim stands in a kind (and tenant): at a lane that it may take from. Private.
do $$
begin
  create type mdm._lane as (
    job_kind text,
    tenant_id uuid,
    priority bigint,
    available_at timestamptz,
    floored boolean);
exception
  when duplicate_object then null;
end
$$;

comment on type mdm._lane is 'The pending jobs of one kind and priority, read from available_at onward. tenant_id is NULL when claiming for all tenants. floored means that the start came from p_floor. A priority below the int range sorts before every lane. Private.';

reset role;

-- The platform's audit actions, extended by ours (S11.1, D15). Where the platform has the type it is used as it is. A value that
-- is added here cannot be used before the transaction that adds it has committed: that is why this is a step of its own.
do $$
begin
  if to_regtype('mdm.audit_action') is null then
    create type mdm.audit_action as enum (
      'job_enqueued', 'job_done', 'job_dlq', 'job_replay', 'job_discard', 'job_stop', 'job_kind_changed');
    execute format('alter type mdm.audit_action owner to %I', pg_temp.role_for('mdm_platform'));
  end if;
  if (select pg_get_userbyid(t.typowner) from pg_catalog.pg_type t where t.oid = 'mdm.audit_action'::regtype) = pg_temp.role_for('mdm_platform') then
    comment on type mdm.audit_action is
      'Type of an audit event. The job system adds the job_* values; the platform and job kinds add their own.';
  end if;
end
$$;

alter type mdm.audit_action add value if not exists 'job_enqueued';
alter type mdm.audit_action add value if not exists 'job_done';
alter type mdm.audit_action add value if not exists 'job_dlq';
alter type mdm.audit_action add value if not exists 'job_replay';
alter type mdm.audit_action add value if not exists 'job_discard';
alter type mdm.audit_action add value if not exists 'job_stop';
alter type mdm.audit_action add value if not exists 'job_kind_changed';
alter type mdm.audit_action add value if not exists 'job_schedule_changed' after 'job_kind_changed';

$migration$);
