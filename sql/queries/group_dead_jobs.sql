-- Groups dead jobs by kind and error, so that an operator can replay or discard each group at once.
create or replace function mdm.group_dead_jobs(p_filter jsonb default '{}')
returns table (
  jobs bigint,
  job_kind text,
  similar_error text,
  tenants bigint,
  first_at timestamptz,
  last_at timestamptz,
  last_job_id bigint)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set enable_sort = off
set jit = off
as $$
declare
  c_rows constant int := 10000;
  c_compared_characters constant int := 300;  -- where _error_fingerprint truncates
  v_filter jsonb := mdm._parse_filter(coalesce(p_filter, '{}'), array[
    'job_kind', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error', 'task',
    'by_task']);
  v_by_task boolean := v_filter ? 'by_task';
  v_kinds text[] := array(select distinct coalesce(v_filter ->> 'job_kind', k.job_kind) from mdm.aa_job_kind k);
  v_after timestamptz := coalesce((v_filter ->> 'completed_after')::timestamptz, '-infinity');
  v_before timestamptz := coalesce((v_filter ->> 'completed_before')::timestamptz, 'infinity');
  v_tenant_id uuid := (v_filter ->> 'tenant_id')::uuid;
  v_tenant_job_ids bigint[];  -- NULL unless the filter names a tenant with few dead jobs
begin
  perform mdm.require_isolation();
  if v_filter -> 'by_task' <> 'true' then
    raise exception using errcode = 'MJ005', message = 'by_task must be true',
      hint = 'Omit it to count the tasks of a kind together.';
  end if;
  v_filter := v_filter - 'by_task';
  if v_tenant_id is not null then
    v_tenant_job_ids := mdm._candidates_of_tenant(v_tenant_id, v_kinds, 'dlq', null, c_rows);
  end if;
  return query
    select sum(g.jobs)::bigint, g.job_kind, g.error, count(distinct g.tenant_id), min(g.first_at), max(g.last_at),
      max(g.id)
    from (
      select d.job_kind, d.task, d.tenant_id, mdm._error_fingerprint(d.error) as error, count(*) as jobs,
        min(d.completed_at) as first_at, max(d.completed_at) as last_at, max(d.id) as id
      from (
        select j.id, j.job_kind, j.tenant_id, j.completed_at, j.task,
          -- _error_fingerprint is slow, so first merge errors that differ only in long numbers, which it masks anyway.
          case when length(j.last_error) > c_compared_characters then j.last_error
            else regexp_replace(j.last_error, '[0-9][0-9a-f.-]{3,}', '0000', 'g')
          end as error
        from (
          select w.*
          from unnest(v_kinds) k (job_kind)
          cross join lateral (
            select j.id, j.job_kind, j.tenant_id, j.completed_at, j.last_error,
              case when v_by_task then mdm._task_name(j.job_kind, j.payload) end as task
            from mdm.aa_job j
            where j.status in ('dlq', 'failed') and j.status = 'dlq' and j.job_kind = k.job_kind
              and j.completed_at between v_after and v_before
              and (v_filter = '{}' or mdm._matches_filter(j, v_filter))
            order by j.completed_at desc, j.id desc
            limit c_rows) w
          where v_tenant_job_ids is null
          union all
          select w.*
          from unnest(v_tenant_job_ids) t (id)
          cross join lateral (
            select j.id, j.job_kind, j.tenant_id, j.completed_at, j.last_error,
              case when v_by_task then mdm._task_name(j.job_kind, j.payload) end as task
            from mdm.aa_job j
            where j.id = t.id and mdm._matches_filter(j, v_filter || '{"status": "dlq"}')
            offset 0) w
          order by completed_at desc, id desc
          limit c_rows) j) d
      group by d.job_kind, d.task, d.tenant_id, d.error) g
    group by g.job_kind, g.task, g.error
    order by sum(g.jobs) desc, max(g.id) desc;
end
$$;

comment on function mdm.group_dead_jobs(jsonb) is
  'Groups the dead jobs that match p_filter by kind and error, ignoring addresses, IDs and numbers in the error. '
  'Only the latest 10,000 matches are counted: if the groups add up to that, use completed_before for older ones. '
  'p_filter takes the keys of replay_jobs, except "all". Pass a group''s job_kind and similar_error to replay_jobs or '
  'discard_jobs to act on it. With {"by_task": true}, each Django or Celery task has its own groups: read its name '
  'from v_job for last_job_id, and pass that too, as task. Raises MJ005 for an invalid filter.';
