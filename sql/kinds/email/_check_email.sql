-- What mdm.send_email refuses at the producer: an email that could never be sent. The handler checks again, since a job can be
-- enqueued without send_email.
create or replace function mdm._check_email(p_to text[], p_subject text, p_text text, p_html text, p_reply_to text)
returns void
language plpgsql
-- the backslashes below mean what they say, whatever the session's setting
set standard_conforming_strings = on
as $$
declare
  -- The same rule as in the runner's email/message.py. "=?" would start an encoded word.
  c_atom constant text := '[A-Za-z0-9!#$%&''*+/=?^_`{|}~-]+';
  c_address constant text := format('^(?=[^@]{1,64}@[^@]{1,189}$)(?!.*=[?])%1$s([.]%1$s)*@[A-Za-z0-9-]+([.][A-Za-z0-9-]+)*$', c_atom);
  v_bad text;
begin
  select coalesce(quote_literal(left(a.address, 100)), 'NULL')
  into v_bad
  from unnest(array_append(p_to, coalesce(p_reply_to, 'nobody@example.org'))) as a (address)
  where a.address is null or a.address !~ c_address
  limit 1;
  if coalesce(cardinality(p_to), 0) not between 1 and 100 then
    perform mdm._refuse('MJ005', format('an email needs 1 to 100 recipients, got %s', coalesce(cardinality(p_to), 0)), null,
      'Pass at least one address, and split longer lists.');
  elsif v_bad is not null then
    perform mdm._refuse('MJ005', 'not an email address', format('address: %s', v_bad),
      'Write user@example.org: ASCII only, with no name, spaces or stray dots. Write an international domain in its xn-- (Punycode) form.');
  elsif p_subject is null or char_length(p_subject) > 900 or p_subject ~ '[\u0001-\u001f\u007f-\u009f\u2028\u2029]' then
    perform mdm._refuse('MJ005', 'subject is missing, too long or has control characters', null,
      'Pass one line of at most 900 characters.');
  elsif coalesce(p_text, p_html) is null then
    perform mdm._refuse('MJ005', 'an email needs a text or HTML body', null, 'Pass p_text, p_html or both.');
  end if;
end
$$;

comment on function mdm._check_email(text[], text, text, text, text) is 'Raises MJ005 for an email that could never be sent. Private.';
