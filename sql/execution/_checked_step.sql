-- Validates a step. Names that begin with "attempt " are reserved for _note_attempt.
create or replace function mdm._checked_step(p_name text, p_value jsonb)
returns jsonb
language plpgsql
as $$
declare
  c_name_bytes constant int := 200;
  c_value_bytes constant int := 4194304;
begin
  if coalesce(octet_length(p_name), 0) not between 1 and c_name_bytes or p_name like 'attempt %' or octet_length(p_value::text) > c_value_bytes then
    perform mdm._raise('MJ005', format('step %L cannot be stored: its name has %s bytes, its value %s',
      left(p_name, 50), coalesce(octet_length(p_name), 0), octet_length(p_value::text)), null,
      'Use a name of 1 to 200 bytes that does not begin with "attempt ". Store values over 4 MiB elsewhere and save a reference.');
  end if;
  return p_value;
end
$$;

comment on function mdm._checked_step(text, jsonb) is
  'Returns p_value, or raises MJ005 if the step cannot be stored. Private.';
