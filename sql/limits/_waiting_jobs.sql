-- The jobs that were parked for a lock key or tenant limit and have not been claimed since. The planner inlines this function.
create or replace function mdm._waiting_jobs(p_limit text, p_count int)
returns table (id bigint, priority int, due_at timestamptz)
language sql
stable
parallel safe
as $$
  select w.id, w.priority, w.due_at
  from mdm.aa_job w
  where w.limited_by = p_limit
    and w.due_at is not null
    and w.claimed_at is null
    and w.completed_at is null
  order by w.priority, w.due_at, w.id
  limit p_count;
$$;

comment on function mdm._waiting_jobs(text, int) is
  'The first p_count jobs that wait for a lock key or tenant limit, in claim order. Private.';
