-- Settings in SQL also take PostgreSQL's other interval literals, except for the forms that it misreads.
create or replace function mdm._cast_interval(p_text text)
returns interval
language plpgsql
as $$
begin
  -- a decimal comma, a number without a unit ('1h30', '1 000 s'), or a capital M outside ISO 8601
  if p_text ~* '[0-9] *, *[0-9]|[a-z] *[0-9.]+ *$|(^| )[0-9]+ +[0-9.]+ *[a-z]|infinity'
    or p_text ~ '^[^P]*[0-9] *M(?![A-Za-z])'
  then
    return null;
  end if;
  return p_text::interval;
exception
  when data_exception then
    return null;
end
$$;

comment on function mdm._cast_interval(text) is
  'Casts text to an interval. Returns NULL if it is invalid or would be misread. Private.';
