-- A redacted value is never compared, so a search cannot be used to confirm a guess.
create or replace function mdm._payload_has_field(p_payload jsonb, p_path text[], p_value text, p_redact text[])
returns boolean
language plpgsql
immutable
parallel safe
as $$
declare
  c_visible_depth constant int := 30;  -- _redact hides everything deeper
  v_key text;
  v_hidden text;
begin
  foreach v_hidden in array p_redact loop
    foreach v_key in array p_path loop
      if lower(v_key) = lower(v_hidden) or cardinality(p_path) > c_visible_depth then
        return false;
      end if;
    end loop;
  end loop;
  -- The text of an object or array could contain redacted values.
  return coalesce(jsonb_typeof(p_payload #> p_path) not in ('object', 'array') and p_payload #>> p_path = p_value, false);
end
$$;

comment on function mdm._payload_has_field(jsonb, text[], text, text[]) is
  'Tests whether the payload has an unredacted scalar at p_path whose text equals p_value. Private.';
