-- A page lists many jobs, so a payload that would be slow to redact or print is left out.
create or replace function mdm._payload_preview(p_payload jsonb, p_redact text[])
returns text
language plpgsql
immutable
parallel safe
as $$
declare
  c_max_bytes constant int := 16384;
  c_max_characters constant int := 200;
  v_text text;
begin
  -- The stored size is free to read; the concatenation decompresses. A short number can print as 100,000 digits.
  if pg_column_size(p_payload) > c_max_bytes
    or pg_column_size(p_payload || '{}') > c_max_bytes
    or p_payload @? 'strict $.** ? (@ > 1e1000 || @ < -1e1000)'
  then
    return '[large payload]';
  end if;
  v_text := mdm._redact(p_payload, p_redact, 0)::text;
  return case when length(v_text) > c_max_characters then left(v_text, c_max_characters - 1) || '…' else v_text end;
end
$$;

comment on function mdm._payload_preview(jsonb, text[]) is 'Returns the first 200 characters of a redacted payload. Private.';
