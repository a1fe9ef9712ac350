-- Redacts before it compares, so a search cannot be used to confirm a guess.
create or replace function mdm._payload_has_value(p_payload jsonb, p_values jsonb, p_redact text[])
returns boolean
language sql
immutable
parallel safe
as $$
  select jsonb_path_exists(
    case when p_redact = '{}' then p_payload else mdm._redact(p_payload, p_redact, 0) end,
    'strict $.**{1 to 30} ? (@ == $text || @ == $number)',
    p_values);
$$;

comment on function mdm._payload_has_value(jsonb, jsonb, text[]) is
  'Tests whether any unredacted payload value equals the "text" or the "number" of p_values. Private.';
