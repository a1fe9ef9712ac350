-- An endpoint chooses this number, so it can neither cause a busy loop nor hold its deliveries forever.
create or replace function mdm._retry_after(p_seconds double precision)
returns interval
language sql
immutable
parallel safe
as $$
  select case when p_seconds is not null then make_interval(secs => least(greatest(p_seconds, 1), 86400)) end;
$$;

comment on function mdm._retry_after(double precision) is 'A Retry-After value, clamped to between a second and a day; NULL for NULL. Private.';
