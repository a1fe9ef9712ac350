-- Enqueues an email in the application's transaction, so that it is sent only if that transaction commits.
create or replace function mdm.send_email(
  p_tenant_id uuid,
  p_to text[],
  p_subject text,
  p_text text default null,
  p_html text default null,
  p_reply_to text default null,
  p_idempotency_key text default null,
  p_on_conflict text default 'ignore',
  p_available_at timestamptz default null,
  p_context jsonb default null,
  p_actor_principal_id uuid default null)
returns bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_payload jsonb := jsonb_strip_nulls(jsonb_build_object(
    'to', to_jsonb(p_to), 'subject', p_subject, 'text', p_text, 'html', p_html, 'reply_to', p_reply_to));
begin
  perform mdm.require_isolation();
  -- Encoded words in the subject are left to the runner. The check here knows no character sets, so it would abort
  -- the transactions of existing callers whose mail can be sent.
  perform mdm._check_email(v_payload || jsonb_build_object('subject', replace(p_subject, '=?', '= ')));
  return mdm.enqueue_job(
    p_job_kind => 'email_send',
    p_payload => v_payload,
    p_tenant_id => p_tenant_id,
    p_idempotency_key => p_idempotency_key,
    p_on_conflict => p_on_conflict,
    p_available_at => p_available_at,
    p_context => p_context,
    p_actor_principal_id => p_actor_principal_id);
end
$$;

comment on function mdm.send_email(uuid, text[], text, text, text, text, text, text, timestamptz, jsonb, uuid) is
  'Enqueues an email in the caller''s transaction and returns the job id. Each of the 1 to 100 addresses in p_to gets '
  'its own message. Pass p_text, p_html or both. The remaining parameters are those of enqueue_job. Suppression is '
  'checked at send time. Errors: MJ005 invalid argument, MJ003 kind disabled.';
