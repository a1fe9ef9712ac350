-- What the errors of many jobs have in common: the first line, with addresses, ids and numbers blanked. The first code such as 451 or 503 stays where it
-- begins a text: it tells one problem from another. No backslash, since a session may read it as an escape.
create or replace function mdm._blank_error(p_error text)
returns text
language plpgsql
immutable
parallel safe
as $$
declare
  c_varying constant text := '[[:alnum:]_.:/@<>-]*[0-9@][[:alnum:]_.:/@<>-]*';
  v_line text := left(split_part(btrim(coalesce(p_error, ''), E' \r\n\t'), E'\n', 1), 300);
  v_after int := regexp_instr(v_line, '(^|HTTP |: |… )[45][0-9][0-9](?![[:alnum:]_.-])', 1, 1, 1);
begin
  if v_after = 0 then
    return regexp_replace(v_line, c_varying, '…', 'g');
  end if;
  return concat(
    regexp_replace(left(v_line, v_after - 4), c_varying, '…', 'g'),
    substr(v_line, v_after - 3, 3),
    regexp_replace(substr(v_line, v_after), c_varying, '…', 'g'));
end
$$;

comment on function mdm._blank_error(text) is
  'Returns the first line of an error with addresses, ids and numbers masked. Idempotent. Private.';
