-- Validating an email, and recording its outcome for each recipient.

-- Raises MJ005 for an email that could never be sent.
-- This check runs at enqueue. The handler checks again, because a job can be enqueued without send_email.
create or replace function mdm._check_email(p_to text[], p_subject text, p_text text, p_html text, p_reply_to text)
returns void
language plpgsql
-- The patterns below contain backslashes, which the session's setting must not change.
set standard_conforming_strings = on
as $$
declare
  -- The same rule as in the runner's email/message.py. "=?" would start an encoded word.
  c_atom constant text := '[A-Za-z0-9!#$%&''*+/=?^_`{|}~-]+';
  c_address constant text := format(
    '^(?=[^@]{1,64}@[^@]{1,189}$)(?!.*=[?])%1$s([.]%1$s)*@[A-Za-z0-9-]+([.][A-Za-z0-9-]+)*$', c_atom);
  v_bad text;
begin
  select coalesce(quote_literal(left(a.address, 100)), 'NULL')
  into v_bad
  from unnest(array_append(p_to, coalesce(p_reply_to, 'nobody@example.org'))) as a (address)
  where a.address is null or a.address !~ c_address
  limit 1;
  if coalesce(cardinality(p_to), 0) not between 1 and 100 then
    perform mdm._refuse('MJ005', format('an email needs 1 to 100 recipients, got %s', coalesce(cardinality(p_to), 0)),
      null, 'Pass at least one address, and split longer lists.');
  elsif v_bad is not null then
    perform mdm._refuse('MJ005', 'not an email address', format('address: %s', v_bad),
      'Write user@example.org: ASCII only, with no name, spaces or stray dots. '
      'Write an international domain in its xn-- (Punycode) form.');
  elsif p_subject is null or char_length(p_subject) > 900 or p_subject ~ '[\u0001-\u001f\u007f-\u009f\u2028\u2029]' then
    perform mdm._refuse('MJ005', 'subject is missing, too long or has control characters', null,
      'Pass one line of at most 900 characters.');
  elsif coalesce(p_text, p_html) is null then
    perform mdm._refuse('MJ005', 'an email needs a text or HTML body', null, 'Pass p_text, p_html or both.');
  end if;
end
$$;

-- Returns whether an address is suppressed for this tenant or for all tenants.
-- Suppression is checked when the email is sent, not when it is enqueued. A platform's list may hold capitals, but has
-- no index on lower(address), so the address is also looked up as given.
create or replace function mdm._email_suppressed(p_tenant_id uuid, p_address text)
returns boolean
language sql
stable
parallel safe
as $$
  select exists (
    select
    from mdm.aa_email_suppression s
    where s.address in (lower(p_address), p_address)
      -- "is true" keeps the planner from reading all of the tenant's addresses.
      and (s.tenant_id is null or s.tenant_id = p_tenant_id) is true);
$$;

-- Records the outcome for one marked recipient.
-- A sent email is audited in the same transaction. A platform may hear from the provider first, and give the row a
-- label such as delivered. What it wrote is kept.
create or replace function mdm._record_email(
  p_job_id bigint,
  p_lease_no bigint,
  p_recipient text,
  p_outcome text,
  p_error text,
  p_reply text)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_log mdm.aa_email_log;
begin
  perform mdm._claimed_job(p_job_id, p_lease_no, '{email_send}');
  perform mdm.require_visible_rows(p_update => '{aa_email_log}');
  if p_outcome is null or p_outcome not in ('sent', 'failed', 'refused') then
    perform mdm._refuse('MJ005', format('invalid email outcome %s', coalesce(quote_literal(p_outcome), 'NULL')), null,
      'Use sent, failed (will be retried) or refused (permanent).');
  end if;
  update mdm.aa_email_log l
  set status = case when l.status <> 'sending' then l.status when p_outcome = 'sent' then 'sent' else 'failed' end,
    sent_at = case when l.sent_at is not null then l.sent_at when p_outcome = 'sent' then clock_timestamp() end,
    refused = p_outcome = 'refused',
    error = coalesce(mdm.cut_bytes(p_error, 8192), l.error)
  where l.job_id = p_job_id
    and l.recipient = p_recipient
    and (l.status not in ('sent', 'failed', 'suppressed')
      -- A platform may use one of our labels for a bounce.
      or (p_outcome = 'sent' and l.sent_at is null and 'mdm_platform' <> (
        select pg_get_userbyid(c.relowner) from pg_catalog.pg_class c where c.oid = 'mdm.aa_email_log'::regclass)))
  returning l.* into v_log;
  if not found then
    perform mdm._refuse('MJ004', 'this recipient is not marked as sending',
      format('job %s, recipient %s', p_job_id, p_recipient),
      'Call mdm.mark_email first, and record once.');
  end if;
  if p_outcome = 'sent' then
    perform mdm.write_audit('email_sent', null, v_log.tenant_id, 'job', p_job_id::text,
      jsonb_build_object('email_log_id', v_log.id, 'provider', v_log.provider,
        'provider_message_id', v_log.provider_message_id)
        || jsonb_strip_nulls(jsonb_build_object('provider_reply', mdm.cut_bytes(p_reply, 1000))));
  end if;
end
$$;
