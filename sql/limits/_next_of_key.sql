-- The jobs that may take a lock key next. Normally that is the first due job in claim order, whatever its kind. A kind that is paused or
-- has no runner must not block the key, so the first job of the next kind follows it, up to the first kind that is served.
-- p_kinds are the kinds of the calling claim, whose worker may not have announced itself.
create or replace function mdm._next_of_key(p_tenant_id uuid, p_lock_key text, p_kinds text[], p_but bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_ids bigint[];
  v_kinds text[];
begin
  if exists (select from mdm._jobs_of_key(p_tenant_id, p_lock_key) j where j.claimed_at is not null)
    or exists (select from mdm._holds_of_key(p_tenant_id, p_lock_key))
  then
    return array[]::bigint[];
  end if;

  with recursive head as (
    select null::bigint as id, '' as job_kind, null::int as priority, null::timestamptz as due_at
    union all
    select n.id, n.job_kind, n.priority, n.due_at
    from head h
    cross join lateral (
      select j.id, j.job_kind, j.priority, j.due_at
      from mdm._jobs_of_key(p_tenant_id, p_lock_key) j
      where j.claimed_at is null
        and j.job_kind > h.job_kind
        and j.due_at <= v_now
        and j.id <> all (p_but)
      order by j.claimed_at, j.job_kind, j.priority, j.due_at, j.id
      limit 1) n)
  select coalesce(array_agg(h.id order by h.priority, h.due_at, h.id), '{}'), array_agg(h.job_kind order by h.priority, h.due_at, h.id)
  into v_ids, v_kinds
  from head h
  where h.id is not null;

  for i in 1 .. cardinality(v_ids) - 1 loop
    continue when exists (select from mdm.aa_job_kind k where k.job_kind = v_kinds[i] and k.paused_until > v_now);
    if v_kinds[i] = any (p_kinds) or exists (
      select
      from mdm._live_runners() r
      where v_kinds[i] = any (r.kinds)
        and (r.tenant_ids is null or p_tenant_id = any (r.tenant_ids)))
    then
      return v_ids[:i];
    end if;
  end loop;
  return v_ids;
end
$$;

comment on function mdm._next_of_key(uuid, text, text[], bigint[]) is
  'The jobs, except p_but, that may take a lock key next, in claim order; empty while the key is held. Private.';
