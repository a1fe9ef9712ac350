-- Lets the jobs of one lock key start again before their cool-down is over.
create or replace function mdm.end_lock_key_cool_down(
  p_name text,
  p_lock_key text,
  p_tenant_id uuid default null,
  p_actor_principal_id uuid default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  -- A masked key ends with the ID of a job that has it.
  c_job_id constant bigint := substring(p_lock_key from '[[]redacted[]].* #([0-9]{1,18})$')::bigint;
  v_lock_key text := p_lock_key;
begin
  perform mdm.require_isolation();
  if coalesce(p_lock_key, '') = '' then
    raise exception using errcode = 'MJ005', message = 'the lock key is empty or NULL',
      hint = 'Pass a lock_key from mdm.v_job_cool_down. To end other cool-downs, use mdm.end_cool_down.';
  end if;
  if c_job_id is not null then
    -- The job may have been deleted. Its cool-down counts only if the caller may end it.
    v_lock_key := coalesce(
      (select j.lock_key from mdm.aa_job j where j.id = c_job_id),
      (select max(mdm._key_in_name(c.limit_name))
      from mdm.aa_job_cool_down c
      where c.job_id = c_job_id
        and mdm._is_selected_scope(c.per_tenant, c.tenant_id, null, p_tenant_id, mdm.bound_tenants())),
      p_lock_key);
  end if;
  return mdm._end_cool_downs(p_name, p_tenant_id, null, v_lock_key, p_actor_principal_id);
end
$$;

comment on function mdm.end_lock_key_cool_down(text, text, uuid, uuid) is
  'Like end_cool_down, but ends only the cool-downs of this lock key, and the delays of the jobs that were throttled '
  'there. Several tenants can use the same key: by default it ends those of all, and with p_tenant_id only that '
  'tenant''s. The nil UUID means the jobs without a tenant. Errors: MJ003 unknown name; MJ005 no lock key; MJ007 the '
  'login is bound to other tenants.';
