-- Finds out which lock keys and limits apply to a batch, so that callers take all locks at once and skip the checks that do not apply.
create or replace function mdm._limits_among(
  p_ids bigint[],
  out o_ids bigint[],
  out o_lock_nos int[],
  out o_by_key boolean,
  out o_by_tenant boolean,
  out o_limited_kinds text[])
returns record
language plpgsql
stable
parallel safe
as $$
begin
  with job as materialized (
    select j.id, j.job_kind, k.max_running,
      mdm._lock_no(mdm._limit_name('key', j.tenant_id, j.lock_key)) as key_lock,
      case
        when mdm._tenant_max_running(k, j.tenant_id, j.limited_by) is not null
        then mdm._lock_no(mdm._limit_name('tenant', j.tenant_id, j.job_kind))
      end as tenant_lock
    from mdm.aa_job j
    left join mdm.aa_job_kind k on k.job_kind = j.job_kind and k.limited
    where j.id = any (p_ids))
  select array_agg(j.id) filter (where j.key_lock is not null) || array_agg(j.id) filter (where j.tenant_lock is not null),
    array_remove(array_agg(j.key_lock) || array_agg(j.tenant_lock), null),
    count(j.key_lock) > 0,
    count(j.tenant_lock) > 0,
    array_agg(distinct j.job_kind) filter (where j.max_running is not null)
  into o_ids, o_lock_nos, o_by_key, o_by_tenant, o_limited_kinds
  from job j;
end
$$;

comment on function mdm._limits_among(bigint[]) is
  'The locks that these jobs need, as parallel arrays; whether any has a lock key or a tenant limit; and their kinds with max_running, NULL = none. Private.';
