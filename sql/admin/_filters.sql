-- Selecting jobs by a JSON filter, for the bulk actions here and the listings in queries/.

-- Validates a filter, and returns it with its times parsed and a tenant name replaced by the tenant's ID. Raises MJ005
-- for an invalid value, or a key that is not in p_keys.
create or replace function mdm._parse_filter(p_filter jsonb, p_keys text[])
returns jsonb
language plpgsql
as $$
declare
  v_filter jsonb := p_filter;
  v_unknown text;
  v_key text;
begin
  if jsonb_typeof(p_filter) is distinct from 'object' then
    raise exception using errcode = 'MJ005', message = 'p_filter is not a JSON object',
      hint = mdm._json_hint(p_filter, 'Pass an object such as {"job_kind": "<kind>"}.');
  end if;
  select string_agg(quote_literal(f.key), ', ' order by f.key)
  into v_unknown
  from jsonb_object_keys(p_filter) f (key)
  where f.key <> all (p_keys);
  if v_unknown is not null then
    raise exception using errcode = 'MJ005', message = format('unknown filter key %s', v_unknown),
      hint = format('The keys are %s.', array_to_string(p_keys, ', '));
  end if;
  if p_filter ? 'tenant' then
    v_filter := p_filter - 'tenant' || jsonb_build_object('tenant_id',
      case when p_filter ->> 'tenant' is not null then mdm.find_tenant(p_filter ->> 'tenant') end);
  end if;
  foreach v_key in array array['completed_after', 'completed_before'] loop
    continue when not p_filter ? v_key;
    v_filter := v_filter || jsonb_build_object(v_key, mdm._parse_time(p_filter ->> v_key, v_key, true));
  end loop;
  -- reject invalid values here, not in the middle of a query
  perform (v_filter ->> 'tenant_id')::uuid, (v_filter ->> 'status')::mdm.job_status;
  return v_filter;
exception
  when data_exception then
    raise exception using errcode = 'MJ005', message = format('a value of the filter has the wrong type: %s', sqlerrm),
      hint = 'tenant_id must be a UUID or null, status a job status, and times ISO 8601 with an offset.';
end
$$;

-- Parses the filter of a function that changes many jobs, like _parse_filter.
-- Every such filter may have job_ids. Raises MJ006 for an empty filter: to select all jobs, the filter must say so with
-- {"all": true}.
create or replace function mdm._parse_bulk_filter(p_filter jsonb, p_keys text[])
returns jsonb
language plpgsql
as $$
declare
  v_filter jsonb := mdm._parse_filter(p_filter, p_keys || '{job_ids,all}');
begin
  if (v_filter -> 'job_ids')::text !~ '^[[](]|([0-9]{1,18}(, |]$))+)$' then
    raise exception using errcode = 'MJ005', message = 'job_ids must be an array of job IDs',
      hint = 'For example: {"job_ids": [7, 8]}.';
  end if;
  -- Every error contains the empty string, and a status alone can match most of the table.
  if v_filter - '{all,status}'::text[] in ('{}', '{"last_error": ""}')
    and v_filter -> 'all' is distinct from 'true'
  then
    raise exception using errcode = 'MJ006', message = 'the filter is empty',
      detail = 'It would match every job.',
      hint = 'Pass {"all": true} to select all jobs.';
  end if;
  return v_filter;
end
$$;

-- Returns the job_ids of a filter from _parse_bulk_filter, or NULL if it has none.
-- Callers look these jobs up, and pass the rest of the filter to _matches_filter.
create or replace function mdm._job_ids_of(p_filter jsonb)
returns bigint[]
language sql
immutable
parallel safe
as $$
  select translate(p_filter ->> 'job_ids', '[]', '{}')::bigint[];
$$;

-- Returns whether a job matches a filter from _parse_filter.
-- It is plain SQL, so that the planner inlines it.
create or replace function mdm._matches_filter(p_job mdm.aa_job, p_filter jsonb)
returns boolean
language sql
stable
parallel safe
as $$
  select (p_filter -> 'job_kind' is null or (p_job).job_kind = p_filter ->> 'job_kind')
    -- A Celery task with a kind of its own has the kinds TASK and TASK:QUEUE.
    and (p_filter -> 'task' is null
      or coalesce(mdm._task_name((p_job).job_kind, (p_job).payload) = p_filter ->> 'task',
        p_filter ->> 'task' in ((p_job).job_kind, split_part((p_job).job_kind, ':', 1))))
    and (p_filter -> 'status' is null or (p_job).status::text = p_filter ->> 'status')
    and (p_filter -> 'tenant_id' is null
      or (p_job).tenant_id is not distinct from (p_filter ->> 'tenant_id')::uuid)
    and (p_filter -> 'completed_after' is null
      or (p_job).completed_at >= (p_filter ->> 'completed_after')::timestamptz)
    and (p_filter -> 'completed_before' is null
      or (p_job).completed_at < (p_filter ->> 'completed_before')::timestamptz)
    and (p_filter -> 'last_error' is null or strpos((p_job).last_error, p_filter ->> 'last_error') > 0)
    and (p_filter -> 'similar_error' is null
      or mdm._error_fingerprint((p_job).last_error) = mdm._error_fingerprint(p_filter ->> 'similar_error'));
$$;

-- Returns up to p_rows IDs of jobs with a status (NULL for any), in the order of list_jobs, after the key p_before.
-- p_tenant_id applies to pending jobs only.
-- Pending jobs come in claim order, running jobs oldest first, and finished jobs latest first. Without a status the
-- newest job comes first. Each kind is read from its index in that order, so a page costs the same in a table of any
-- size.
create or replace function mdm._page_job_ids(
  p_status mdm.job_status,
  p_job_kind text,
  p_tenant_id uuid,
  p_before jsonb,
  p_rows int)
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
  v_kinds text[] := case
    when p_job_kind is null then array(select k.job_kind from mdm.aa_job_kind k)
    else array[p_job_kind]
  end;
  c_most_sorted constant int := 10000;
  -- A dashboard repeats the first page, which would pass all the entries that an old snapshot keeps.
  v_uses_floors boolean := p_before is null and p_tenant_id is null and (mdm._current_horizon()).is_held;
  v_backwards boolean := coalesce(p_status not in ('pending', 'running'), true);
  -- The cursor is held in variables, because under row-level security COALESCE cannot be an index condition.
  v_priority int := coalesce((p_before ->> 0)::int, -2147483648);
  v_at timestamptz := coalesce((p_before ->> 1)::timestamptz,
    case when v_backwards then 'infinity' else '-infinity' end::timestamptz);
  v_id bigint := coalesce((p_before ->> 2)::bigint, case when v_backwards then 9223372036854775807 else 0 end);
begin
  if p_status is null then
    return query select j.id from mdm.aa_job j where j.id < v_id order by j.id desc limit p_rows;
  elsif p_status = 'running' and v_uses_floors then
    return query
      select j.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral mdm._claimed_jobs(k.job_kind) j
      order by j.claimed_at, j.id
      limit p_rows;
  elsif p_status = 'pending' and v_uses_floors and not exists (
    select from unnest(v_kinds) k (job_kind) cross join lateral mdm._parked_jobs(k.job_kind) offset c_most_sorted)
  then
    return query
      select w.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        (select u.id, u.priority, u.available_at
        from mdm._unparked_jobs(k.job_kind, mdm._times_since('-infinity')) u
        limit p_rows)
        union all
        select p.id, p.priority, p.available_at from mdm._parked_jobs(k.job_kind) p) w
      order by w.priority, w.available_at, w.id
      limit p_rows;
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
        where j.status in ('dlq', 'failed') and j.status = p_status and j.job_kind = k.job_kind
          and (j.completed_at, j.id) < (v_at, v_id)
        order by j.completed_at desc, j.id desc
        limit p_rows) w
      order by w.completed_at desc, w.id desc
      limit p_rows;
  end if;
end
$$;
