-- Whether an older generation of a key is left that may run again (D6): it waits, or it is dead and could be replayed.
create or replace function mdm._has_older(p_tenant_id uuid, p_job_kind text, p_idempotency_key text, p_key_no int)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  -- in two parts, as mdm._newest_of_key
  if p_tenant_id is null then
    return exists (
      select
      from mdm.aa_job j
      where j.tenant_id is null
        and j.job_kind = p_job_kind
        and j.idempotency_key = p_idempotency_key
        and j.key_no < p_key_no
        and j.status <> 'done');
  end if;
  return exists (
    select
    from mdm.aa_job j
    where j.tenant_id = p_tenant_id
      and j.job_kind = p_job_kind
      and j.idempotency_key = p_idempotency_key
      and j.key_no < p_key_no
      and j.status <> 'done');
end
$$;

comment on function mdm._has_older(uuid, text, text, int) is 'Whether a job of this key, older than generation p_key_no, is not done. Private.';
