-- A page of jobs, whatever their state. What no index knows, such as a text in an error, is looked for in a limited number of jobs: the last row then
-- says where to go on.
create or replace function mdm.list_jobs(p_filter jsonb default '{}', p_limit int default 50, p_before jsonb default null)
returns table (
  job_id bigint,
  job_kind text,
  tenant_id uuid,
  tenant_name text,
  status mdm.job_status,
  at timestamptz,
  attempts int,
  max_attempts int,
  last_error text,
  key jsonb)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  c_rows constant int := 20000;
  v_limit int := coalesce(p_limit, 50);
  v_filter jsonb := mdm._parse_filter(coalesce(p_filter, '{}'),
    array['job_kind', 'status', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error']);
  v_status mdm.job_status := (v_filter ->> 'status')::mdm.job_status;
  v_known text[] := case when v_status is null then '{}' else array['status', 'job_kind'] end;
  v_before jsonb := p_before;
  v_rows int := v_limit;
begin
  perform mdm._check_limit(p_limit, 'Use p_before to read more jobs page by page.');
  if v_status = 'pending' and v_filter ->> 'tenant_id' is not null then
    v_known := v_known || '{tenant_id}';
  elsif v_status in ('done', 'dlq', 'failed') and v_filter ->> 'completed_before' is not null then
    v_known := v_known || '{completed_before}';
    v_before := coalesce(p_before, jsonb_build_array(0, v_filter -> 'completed_before', 0));
  end if;
  if v_filter - v_known <> '{}' then
    v_rows := greatest(v_limit, c_rows / case
      when v_status is null or v_filter ->> 'job_kind' is not null then 1
      else (select greatest(count(*), 1)::int from mdm.aa_job_kind k)
    end);
  end if;

  return query
    with walk as materialized (
      select w.job_id, w.place
      from mdm._page_job_ids(v_status, v_filter ->> 'job_kind', (v_filter ->> 'tenant_id')::uuid, v_before, v_rows) with ordinality w (job_id, place)),
    found as materialized (
      select w.place, w.job_id as id
      from walk w
      -- Not a join: with the statistics of an emptied table, that compares every candidate with every job.
      where (select mdm._matches_filter(j, v_filter) from mdm.aa_job j where j.id = w.job_id)
      order by w.place
      limit v_limit),
    shown as (
      select f.place, f.id, true as fits
      from found f
      union all
      select w.place + 1, w.job_id, false
      from walk w
      where w.place = v_rows
        and (select count(*) from found f) < v_limit)
    select case when s.fits then j.id end,
      case when s.fits then j.job_kind end,
      case when s.fits then j.tenant_id end,
      case when s.fits then (select t.name from mdm.aa_tenant t where t.id = j.tenant_id) end,
      case when s.fits then j.status end,
      case when j.status = 'pending' then coalesce(j.due_at, a.at) else a.at end,
      case when s.fits then j.attempts end,
      case when s.fits then j.max_attempts end,
      case when s.fits then j.last_error else format('%s jobs looked at: pass this key as p_before to continue', v_rows) end,
      jsonb_build_array(j.priority, a.at, j.id)
    from shown s
    cross join lateral (select j.* from mdm.aa_job j where j.id = s.id offset 0) j
    cross join lateral (select coalesce(j.completed_at, j.claimed_at, j.available_at) as at) a
    where s.fits or a.at >= coalesce((v_filter ->> 'completed_after')::timestamptz, '-infinity')
    order by s.place;
exception
  when data_exception then
    perform mdm._raise('MJ005', format('invalid p_before: %s', sqlerrm), null, 'Pass the key of the previous page''s last row.');
end
$$;

comment on function mdm.list_jobs(jsonb, int, jsonb) is
  'Returns up to p_limit (1 to 10,000) jobs that match p_filter. Filter keys: job_kind, status, tenant (name or ID), tenant_id (null for jobs without a tenant), completed_after, completed_before, last_error (substring) and similar_error (see group_dead_jobs). Pending jobs are listed in claim order, running jobs longest first, and completed jobs latest first; without a status, the newest job comes first. "at" is the due, claim or completion time. For the next page, pass the last row''s key as p_before. A call scans at most 20,000 jobs; a final row without job_id means that more remain. Raises MJ005 for an invalid filter, limit or key.';
