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
    -- The secrets of each job are collected once, for all its names.
    masked (path, name) as (
      select unnest(array_agg(n.path::text)), unnest(mdm._shown_names(n.parent_id, array_agg(n.name), array_agg(case
        when n.type = 'signal' then array_to_string(n.path[cardinality(n.path) - 1:], '.')
        else n.path[cardinality(n.path) - 1 + cardinality(n.path) % 2]::text
      end)))
      from node n
      where n.type <> 'job'
      group by n.parent_id),
    shown as (
      select trim_array(n.path, 1) as path, count(*)::int as children
      from node n
      where n.path <> '{}'
      group by 1)
    select cardinality(n.path), n.type, n.job_id, n.parent_id, coalesce(m.name, n.name), n.status, n.since, n.ended_at,
      n.deadline, n.counts, n.size - coalesce(s.children, 0)
    from node n
    left join masked m on m.path = n.path::text
    left join shown s on s.path = n.path
    where exists (select from shown)
    order by n.path;
end
$$;

comment on function mdm.job_workflow(bigint) is
  'Returns the workflow that a job belongs to as a tree, each row followed by those below it; no rows if there is '
  'none. type is job (name is its kind, or NULL once it is deleted), wait, sleep or signal (name is its key). '
  'A name with a redacted value is masked, and ends with a label such as #2.1. '
  'parent_id is the job that waits. A job has its own status, or waiting. The others are waiting, done, failed, '
  'timeout, cycle, skipped because another item came first, or reset by a cancellation or replay. counts has the '
  'items of a wait by status. The output is bounded: a job shows its last 30 waits, and a wait its first 10 '
  'items and the first 5 of each status. After about '
  '200 rows only the path to p_job_id is added, and counts is NULL for a wait that would take the items read beyond '
  '120,000. omitted is the number of rows left out directly below a row: pass that job to see more of it.';
