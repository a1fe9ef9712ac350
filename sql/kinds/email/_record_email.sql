-- A sent email is audited in the same transaction.
create or replace function mdm._record_email(p_job_id bigint, p_lease_no bigint, p_recipient text, p_outcome text, p_error text, p_reply text)
returns void
language plpgsql
as $$
declare
  v_log mdm.aa_email_log;
begin
  perform mdm._claimed_job(p_job_id, p_lease_no, '{email_send}');
  if p_outcome is null or p_outcome not in ('sent', 'failed', 'refused') then
    perform mdm._refuse('MJ005', format('invalid email outcome %s', coalesce(quote_literal(p_outcome), 'NULL')), null,
      'Use sent, failed (will be retried) or refused (permanent).');
  end if;
  update mdm.aa_email_log l
  set status = case p_outcome when 'sent' then 'sent' else 'failed' end::mdm.email_status,
    sent_at = case p_outcome when 'sent' then clock_timestamp() end,
    refused = p_outcome = 'refused',
    error = mdm.cut_bytes(p_error, 8192)
  where l.job_id = p_job_id
    and l.recipient = p_recipient
    and l.status = 'sending'
  returning l.* into v_log;
  if not found then
    perform mdm._refuse('MJ004', 'this recipient is not marked as sending', format('job %s, recipient %s', p_job_id, p_recipient),
      'Call mdm.mark_email first, and record once.');
  end if;
  if p_outcome = 'sent' then
    perform mdm.write_audit('email_sent', null, v_log.tenant_id, 'job', p_job_id::text,
      jsonb_build_object('email_log_id', v_log.id, 'provider', v_log.provider, 'provider_message_id', v_log.provider_message_id)
        || jsonb_strip_nulls(jsonb_build_object('provider_reply', mdm.cut_bytes(p_reply, 1000))));
  end if;
end
$$;

comment on function mdm._record_email(bigint, bigint, text, text, text, text) is 'Records the outcome for one marked recipient. Private.';
