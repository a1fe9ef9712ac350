-- The jobs of a state in the order in which people look at them: pending ones as they will be claimed, running ones from the longest on, ended ones
-- from the last one back; without a state the newest first. Each kind's are read from the end of its index where the order begins, so that a page
-- costs as much in a large table as in a small one.
create or replace function mdm._walk_jobs(p_status mdm.job_status, p_job_kind text, p_tenant_id uuid, p_before jsonb, p_rows int)
returns setof bigint
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_kinds text[] := case when p_job_kind is null then array(select k.job_kind from mdm.aa_job_kind k) else array[p_job_kind] end;
  v_backwards boolean := coalesce(p_status not in ('pending', 'running'), true);
  -- variables, since a COALESCE is no index condition under row-level security
  v_priority int := coalesce((p_before ->> 0)::int, -2147483648);
  v_at timestamptz := coalesce((p_before ->> 1)::timestamptz, case when v_backwards then 'infinity' else '-infinity' end::timestamptz);
  v_id bigint := coalesce((p_before ->> 2)::bigint, case when v_backwards then 9223372036854775807 else 0 end);
begin
  if p_status is null then
    return query select j.id from mdm.aa_job j where j.id < v_id order by j.id desc limit p_rows;
  elsif p_status = 'pending' and p_tenant_id is not null then
    return query
      select w.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.priority, j.available_at
        from mdm.aa_job j
        where j.status = 'pending' and j.tenant_id = p_tenant_id and j.job_kind = k.job_kind
          and (j.priority, j.available_at, j.id) > (v_priority, v_at, v_id)
        order by j.priority, j.available_at, j.id
        limit p_rows) w
      order by w.priority, w.available_at, w.id
      limit p_rows;
  elsif p_status = 'pending' then
    return query
      select w.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.priority, j.available_at
        from mdm.aa_job j
        where j.status = 'pending' and j.job_kind = k.job_kind
          and (j.priority, j.available_at, j.id) > (v_priority, v_at, v_id)
        order by j.priority, j.available_at, j.id
        limit p_rows) w
      order by w.priority, w.available_at, w.id
      limit p_rows;
  elsif p_status = 'running' then
    return query
      select w.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.claimed_at
        from mdm.aa_job j
        where j.status = 'running' and j.job_kind = k.job_kind and (j.claimed_at, j.id) > (v_at, v_id)
        order by j.claimed_at, j.id
        limit p_rows) w
      order by w.claimed_at, w.id
      limit p_rows;
  elsif p_status = 'done' then
    return query
      select w.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.completed_at
        from mdm.aa_job j
        where j.status = 'done' and j.job_kind = k.job_kind and (j.completed_at, j.id) < (v_at, v_id)
        order by j.completed_at desc, j.id desc
        limit p_rows) w
      order by w.completed_at desc, w.id desc
      limit p_rows;
  else
    return query
      select w.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.completed_at
        from mdm.aa_job j
        where j.status in ('dlq', 'failed') and j.status = p_status and j.job_kind = k.job_kind and (j.completed_at, j.id) < (v_at, v_id)
        order by j.completed_at desc, j.id desc
        limit p_rows) w
      order by w.completed_at desc, w.id desc
      limit p_rows;
  end if;
end
$$;

comment on function mdm._walk_jobs(mdm.job_status, text, uuid, jsonb, int) is
  'Returns up to p_rows ids of jobs with a status (NULL for any), in the order of list_jobs, after the key p_before. '
  'p_tenant_id applies to pending jobs only. Private.';
