-- The name under which aa_job.limited_by refers to a tenant's lock key ('key') or to its limit for a kind ('tenant').
create or replace function mdm._limit_name(p_scope text, p_tenant_id uuid, p_subject text)
returns text
language sql
immutable
parallel safe
as $$
  select p_scope || ' ' || coalesce(p_tenant_id::text, '') || ' ' || p_subject;
$$;

comment on function mdm._limit_name(text, uuid, text) is
  'The name of a lock key or tenant limit; NULL if p_subject is NULL. Private.';
