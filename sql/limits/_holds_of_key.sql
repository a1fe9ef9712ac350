-- The cancelled job whose handler still has a lock key. The planner inlines this function.
create or replace function mdm._holds_of_key(p_tenant_id uuid, p_lock_key text)
returns table (id bigint)
language sql
stable
parallel safe
as $$
  select h.job_id
  from mdm.aa_job_hold h
  where h.lock_key = p_lock_key
    and h.tenant_id is not distinct from p_tenant_id;
$$;

comment on function mdm._holds_of_key(uuid, text) is 'The jobs that have a hold on a tenant''s lock key. Private.';
