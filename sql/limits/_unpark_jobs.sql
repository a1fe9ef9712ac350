-- Makes parked jobs claimable again, ahead of the other due jobs of their lane: at the back, each job of a key would wait for the whole
-- backlog. Their original time may lie below a runner's floor, so they go no further back than where the completed job was claimed.
create or replace function mdm._unpark_jobs(p_ids bigint[], p_claimed_from jsonb)
returns void
language plpgsql
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_ids bigint[];
  v_times timestamptz[];
  v_kinds text[];
begin
  if p_ids is null then
    return;
  end if;
  with parked as (
    select w.id, w.limited_by, w.job_kind, w.priority, w.due_at
    from mdm.aa_job w
    where w.id = any (p_ids)
      and w.available_at = 'infinity'
      and p_claimed_from ? w.limited_by
    for update skip locked),
  place as materialized (
    select array_agg(p.id) as ids, p.job_kind, coalesce((
        select d.available_at
        from mdm.aa_job d
        where d.status = 'pending'
          and d.job_kind = p.job_kind
          and d.priority = p.priority
          and d.available_at between greatest(min(p.due_at), (p_claimed_from ->> p.limited_by)::timestamptz) and v_now
        order by d.available_at, d.id
        limit 1), v_now) as available_at
    from parked p
    group by p.limited_by, p.job_kind, p.priority)
  select array_agg(u.id order by u.id), array_agg(p.available_at order by u.id), array_agg(distinct p.job_kind)
  into v_ids, v_times, v_kinds
  from place p
  cross join lateral unnest(p.ids) u (id);

  if v_ids is not null then
    update mdm.aa_job j
    set available_at = v_times[width_bucket(j.id, v_ids)]
    where j.id = any (v_ids);
    perform mdm._notify_runners(k.job_kind) from unnest(v_kinds) k (job_kind);
  end if;
end
$$;

comment on function mdm._unpark_jobs(bigint[], jsonb) is
  'Wakes those of the jobs that are parked for a limit in p_claimed_from, which is {limit name: earliest new available_at, or null}. Private.';
