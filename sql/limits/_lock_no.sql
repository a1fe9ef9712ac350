-- Lock keys and limits share the 1,024 rows of mdm.aa_job_lock by hash.
create or replace function mdm._lock_no(p_limit text)
returns int
language sql
immutable
parallel safe
as $$
  select hashtext(p_limit) & 1023;
$$;

comment on function mdm._lock_no(text) is
  'The row of mdm.aa_job_lock that guards a lock key or limit. Private.';
