-- Enqueues an email from its whole payload, so that a new key needs no new signature.
create or replace function mdm.enqueue_email(
  p_tenant_id uuid,
  p_payload jsonb,
  p_options jsonb default '{}',
  p_actor_principal_id uuid default null)
returns bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_payload jsonb := jsonb_strip_nulls(p_payload);
  v_job_id bigint;
begin
  perform mdm.require_isolation();
  if jsonb_typeof(p_options) <> 'object' or p_options ?| '{job_kind,payload,tenant_id}' then
    raise exception using errcode = 'MJ005',
      message = 'p_options must be an object without job_kind, payload and tenant_id',
      hint = 'Pass the other keys of a job in mdm.enqueue_jobs, such as {"idempotency_key": "invoice-7", "priority": '
        '200}.';
  end if;
  perform mdm._check_email(v_payload);
  select j.job_id
  into v_job_id
  from mdm.enqueue_jobs(
    jsonb_build_array(coalesce(p_options, '{}')
      || jsonb_build_object('job_kind', 'email_send', 'tenant_id', p_tenant_id, 'payload', v_payload)),
    p_actor_principal_id) j;
  return v_job_id;
end
$$;

comment on function mdm.enqueue_email(uuid, jsonb, jsonb, uuid) is
  'Checks a whole payload of email_send, enqueues it in the caller''s transaction, and returns the job id. A key whose '
  'value is null counts as absent. Only the runner checks whether the sender is allowed. p_options takes the other '
  'keys of a job in mdm.enqueue_jobs, such as idempotency_key, priority and available_at. Errors: MJ005 invalid '
  'argument, MJ003 kind disabled.';
