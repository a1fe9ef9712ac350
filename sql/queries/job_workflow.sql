-- The workflow that a job belongs to, as a tree. It has no payloads, results or values of signals.
create or replace function mdm.job_workflow(p_job_id bigint)
returns table (
  depth int,
  type text,
  job_id bigint,
  parent_id bigint,
  name text,
  status text,
  since timestamptz,
  ended_at timestamptz,
  deadline timestamptz,
  counts jsonb,
  omitted int)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  perform mdm.require_isolation();
  if not exists (select from mdm.aa_job j where j.id = p_job_id) then
    return;
  end if;
  return query
    with node as materialized (select r.* from mdm._workflow_rows(p_job_id) r),
    shown as (
      select trim_array(n.path, 1) as path, count(*)::int as children
      from node n
      where n.path <> '{}'
      group by 1)
    select cardinality(n.path), n.type, n.job_id, n.parent_id, n.name, n.status, n.since, n.ended_at, n.deadline,
      n.counts, n.size - coalesce(s.children, 0)
    from node n
    left join shown s on s.path = n.path
    where exists (select from shown)
    order by n.path;
end
$$;

comment on function mdm.job_workflow(bigint) is
  'Returns the workflow that a job belongs to as a tree, each row followed by those below it; no rows if there is '
  'none. type is job (name is its kind, or NULL once it is deleted), wait, sleep or signal (name is its key). '
  'parent_id is the job that waits. A job has its own status, or waiting. The others are waiting, done, failed, '
  'timeout, cycle, skipped because another item came first, or reset by a cancellation or replay. counts has the '
  'items of a wait by status. The output is bounded: a job shows its last 30 waits, and a wait its first 10 '
  'items and the first 5 of each status. After about '
  '200 rows only the path to p_job_id is added, and counts is NULL for a wait that would take the items read beyond '
  '120,000. omitted is the number of rows left out directly below a row: pass that job to see more of it.';
