-- Since when the oldest pending job of a kind is available: the first of each of its lanes, found by one probe a priority.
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
begin
  return (
    with recursive lane as (
      (select j.priority, j.available_at
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_job_kind
      order by j.priority, j.available_at
      limit 1)
      union all
      select n.priority, n.available_at
      from lane l
      cross join lateral (
        select j.priority, j.available_at
        from mdm.aa_job j
        where j.status = 'pending'
          and j.job_kind = p_job_kind
          and j.priority > l.priority
        order by j.priority, j.available_at
        limit 1) n)
    select nullif(min(l.available_at), 'infinity')
    from lane l);
end
$$;

comment on function mdm.oldest_due(text) is
  'Returns the earliest available_at among a kind''s pending jobs, which may be in the future. Returns NULL if no job is pending, or all are blocked by a lock key or concurrency limit.';
