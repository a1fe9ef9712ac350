-- Filters a locked batch by lock key, tenant limit and kind limit, in that order. Jobs that must wait for a key or tenant limit are parked.
-- Two sorts stay where they are: jobs whose key or limit another session has locked, and jobs beyond their kind's max_running, which
-- _first_lanes has locked for this claim.
create or replace function mdm._admit_jobs(p_ids bigint[], p_limit int, p_kinds text[], out o_ids bigint[], out o_limits jsonb)
returns record
language plpgsql
as $$
declare
  v_limits record := mdm._limits_among(p_ids);
  v_busy int[];
  v_ids bigint[] := p_ids;
begin
  if v_limits.o_ids is not null then
    v_busy := mdm._lock_limits(v_limits.o_lock_nos, false);
  end if;
  if v_busy <> '{}' then
    v_ids := mdm._without(v_ids, array(
      select l.id
      from unnest(v_limits.o_ids, v_limits.o_lock_nos) l (id, lock_no)
      where l.lock_no = any (v_busy)));
  end if;
  if v_limits.o_by_key then
    v_ids := mdm._admit_by_key(v_ids, p_kinds);
  end if;
  if v_limits.o_by_tenant then
    v_ids := mdm._admit_by_tenant(v_ids);
  elsif v_limits.o_limited_kinds is null and cardinality(v_ids) <= p_limit then
    o_ids := v_ids;
    return;
  end if;

  with kind as materialized (
    select k.job_kind, k as settings,
      case when k.max_running is not null then k.max_running - (select count(*) from mdm._running_jobs(k.job_kind)) end as free
    from mdm.aa_job_kind k
    where k.job_kind = any (p_kinds)
      and k.limited),
  ranked as (
    select j.id, j.priority, coalesce(j.due_at, j.available_at) as due_at, k.free,
      row_number() over (partition by j.job_kind order by j.priority, coalesce(j.due_at, j.available_at), j.id) as place,
      case
        when mdm._tenant_max_running(k.settings, j.tenant_id, j.limited_by) is not null then mdm._limit_name('tenant', j.tenant_id, j.job_kind)
        when k.free is not null then 'kind ' || j.job_kind
      end as limited_by
    from mdm.aa_job j
    left join kind k on k.job_kind = j.job_kind
    where j.id = any (v_ids))
  select coalesce(array_agg(a.id), '{}'), jsonb_object_agg(a.id, a.limited_by)
  into o_ids, o_limits
  from (
    select r.id, r.limited_by
    from ranked r
    where r.free is null
      or r.place <= r.free
    order by r.priority, r.due_at, r.id
    limit p_limit) a;

  if v_limits.o_by_tenant and cardinality(o_ids) < cardinality(v_ids) then
    -- Jobs may have been parked behind those that did not fit. These now count as waiting, so that cancelling one passes its slot on.
    update mdm.aa_job j
    set due_at = coalesce(j.due_at, j.available_at),
      limited_by = mdm._limit_name('tenant', j.tenant_id, j.job_kind)
    where j.id = any (mdm._without(v_ids, o_ids))
      and (j.due_at is null or j.limited_by like 'key %')
      and exists (select from mdm._waiting_jobs(mdm._limit_name('tenant', j.tenant_id, j.job_kind), 1));
  end if;
end
$$;

comment on function mdm._admit_jobs(bigint[], int, text[]) is
  'At most p_limit of the locked jobs that may run now, and as {id: name} the tenant or kind limit that each counts against. Private.';
