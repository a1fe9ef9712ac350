-- Takes the earliest job of each lane (one kind at one priority), with one index probe per lane.
create or replace function mdm.oldest_due(p_job_kind text)
returns timestamptz
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  v_priorities int[] := array(select mdm._pending_priorities(p_job_kind));
begin
  return (
    select nullif(min(l.available_at), 'infinity')
    from (
      select f.available_at
      from unnest(v_priorities) p (priority)
      cross join lateral (
        select j.available_at
        from mdm.aa_job j
        where j.status = 'pending'
          and j.job_kind = p_job_kind
          and j.priority = p.priority
        order by j.available_at
        limit 1) f
      union all
      -- Scan the priorities beyond those that were probed.
      (select j.available_at
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_job_kind
        and j.priority > v_priorities[cardinality(v_priorities)]
      order by j.priority)) l);
end
$$;

comment on function mdm.oldest_due(text) is
  'Returns the earliest available_at among a kind''s pending jobs, which may be in the future. Returns NULL if no job '
  'is pending, or all are blocked by a lock key or concurrency limit.';
