-- Groups jobs by their tenant limit and counts its free slots. The running jobs of a kind are read once for all tenants.
create or replace function mdm._tenant_slots(p_ids bigint[])
returns table (name text, free int, ids bigint[], claimed_from timestamptz)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    with tenant_limit as materialized (
      select mdm._limit_name('tenant', j.tenant_id, j.job_kind) as name, j.job_kind, array_agg(j.id) as ids,
        min(mdm._tenant_max_running(k, j.tenant_id, j.limited_by)) as max_running,
        max(j.available_at) filter (where j.completed_at is not null) as claimed_from
      from mdm.aa_job j
      left join mdm.aa_job_kind k on k.job_kind = j.job_kind
      where j.id = any (p_ids)
      group by 1, 2),
    running as materialized (
      select jsonb_object_agg(r.name, r.jobs) as by_name
      from (select distinct t.job_kind from tenant_limit t where t.max_running is not null) k
      cross join lateral (
        select mdm._limit_name('tenant', j.tenant_id, k.job_kind) as name, count(*) as jobs
        from mdm._running_jobs(k.job_kind) j
        group by 1) r)
    select t.name, greatest(t.max_running - coalesce((r.by_name ->> t.name)::int, 0), 0), t.ids, t.claimed_from
    from tenant_limit t
    cross join running r
    where t.max_running is not null;
end
$$;

comment on function mdm._tenant_slots(bigint[]) is
  'Each tenant limit of these jobs, with its free slots, its jobs, and the latest available_at of those that are completed. Private.';
