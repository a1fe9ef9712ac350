-- Takes the earliest job of each lane (one kind at one priority), with one index probe per lane. A woken job has spent
-- its time waiting for a lock key or limit, not for a worker, so it does not count.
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
  perform mdm.require_isolation();
  return (
    select min(f.available_at)
    from mdm._pending_lanes(p_job_kind) l
    cross join lateral (
      (select n.available_at
      from mdm._ranges(l.times) r
      cross join lateral (
        select j.available_at
        from mdm.aa_job j
        where j.status = 'pending'
          and j.job_kind = p_job_kind
          and j.priority = l.priority
          and j.available_at >= r.since
          and j.available_at < r.before
          and j.due_at is null
        order by j.available_at
        limit 1) n
      limit 1)
      union all
      (select j.available_at
      from mdm.aa_job j
      where l.is_rest
        and j.status = 'pending'
        and j.job_kind = p_job_kind
        and j.priority > l.priority
        and j.due_at is null
      order by j.priority)) f);
end
$$;

comment on function mdm.oldest_due(text) is
  'Returns the earliest available_at among a kind''s pending jobs, which may be in the future. Returns NULL if no job '
  'is pending, or all have had to wait for a lock key or concurrency limit.';
