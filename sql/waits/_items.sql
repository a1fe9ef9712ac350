-- The state of the jobs and signals that a wait is for. Nothing records it: it is read from aa_job and aa_job_signal,
-- and copied to the item only before they are deleted. These functions only read.

-- An unsent signal and a sleep are pending. The offsets keep the planner to the unique indexes. Inlined.
create or replace function mdm._wait_items(p_job_id bigint, p_wait_no int)
returns table (place int, child_id bigint, signal text, status text, ended_at timestamptz)
language sql
stable
parallel safe
as $$
  select i.place, i.child_id, i.signal,
    case
      when i.outcome is not null then i.outcome ->> 'status'
      when i.child_id is not null then coalesce(j.status::text, 'deleted')
      when s.sent_at is not null then 'done'
      else 'pending'
    end,
    coalesce(i.ended_at, j.completed_at, s.sent_at)
  from mdm.aa_job_wait_item i
  left join lateral (
    select c.status, c.completed_at from mdm.aa_job c where c.id = i.child_id offset 0) j on true
  left join lateral (
    select g.sent_at
    from mdm.aa_job_signal g
    where i.signal is not null
      and g.key = i.signal
      and (g.tenant_id = i.tenant_id or (g.tenant_id is null and i.tenant_id is null))
    offset 0) s on true
  where i.job_id = p_job_id
    and i.wait_no = p_wait_no;
$$;

comment on function mdm._wait_items(bigint, int) is
  'Returns the items of a wait, each with the status of a job or deleted. Private.';

create or replace function mdm._is_sleep(p_wait mdm.aa_job_wait)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    select
    from mdm.aa_job_wait_item i
    where (i.job_id, i.wait_no, i.place) = (p_wait.job_id, p_wait.wait_no, 1)
      and num_nonnulls(i.child_id, i.signal) = 0);
end
$$;

comment on function mdm._is_sleep(mdm.aa_job_wait) is 'Returns whether a wait is only for its deadline. Private.';

-- The last item is likely to end last. From there the search goes down, so a wait reads each item about once.
create or replace function mdm._unfinished_item(p_wait mdm.aa_job_wait, out o_place int, out o_child_id bigint)
returns record
language plpgsql
stable
parallel safe
as $$
begin
  select u.place, u.child_id
  into o_place, o_child_id
  from (values (1, coalesce(p_wait.watched_place, p_wait.size)), (p_wait.watched_place + 1, p_wait.size)) r (low, high)
  cross join lateral (
    select i.place, i.child_id
    from mdm._wait_items(p_wait.job_id, p_wait.wait_no) i
    where i.place between r.low and r.high
      and i.status in ('pending', 'running')
    order by i.place desc
    limit 1) u
  limit 1;
end
$$;

comment on function mdm._unfinished_item(mdm.aa_job_wait) is
  'Returns an item of a wait that has not ended, or NULLs. Private.';

-- A worker that cannot store a result saves the reason under the step jobrunner.dropped_result.
create or replace function mdm._outcome_of_job(p_job_id bigint)
returns jsonb
language plpgsql
stable
parallel safe
as $$
declare
  c_error_bytes constant int := 1000;
begin
  return (
    select case
      when j.status <> 'done'
        then jsonb_build_object('status', j.status, 'error', mdm.cut_bytes(j.last_error, c_error_bytes))
      when mdm._is_superseded(j) then jsonb_build_object('status', 'deleted', 'error', j.last_error)
      else coalesce(
        (select jsonb_build_object('status', 'done', 'result', s.value)
        from mdm.aa_job_step s
        where s.job_id = p_job_id and s.name = 'result'),
        (select jsonb_build_object('status', 'no_result', 'error', mdm.cut_bytes(s.value #>> '{}', c_error_bytes))
        from mdm.aa_job_step s
        where s.job_id = p_job_id and s.name = 'jobrunner.dropped_result'),
        '{"status": "done", "result": null}')
    end
    from mdm.aa_job j
    where j.id = p_job_id);
end
$$;

comment on function mdm._outcome_of_job(bigint) is
  'Returns the status of a job that has ended, with its result or error. Private.';

-- An item that ended after the deadline has timed out, however late this is called. It is a loop so that results
-- beyond the limit are not collected, and stable so that a purge cannot come between an item and its job.
create or replace function mdm._wait_outcomes(p_wait mdm.aa_job_wait, p_unfinished jsonb)
returns jsonb
language plpgsql
stable
parallel safe
as $$
declare
  c_max_bytes constant int := 16 * 1024 * 1024;
  c_too_large constant jsonb := jsonb_build_object('status', 'no_result',
    'error', 'the results of one wait may have 16 MiB: store them elsewhere and return references');
  v_item record;
  v_outcome jsonb;
  v_outcomes jsonb[] := array[]::jsonb[];
  v_bytes bigint := 0;
begin
  for v_item in select i.* from mdm._wait_items(p_wait.job_id, p_wait.wait_no) i order by i.place loop
    if v_item.child_id is null and v_item.signal is null then
      v_outcome := '{"status": "done", "result": null}';
    elsif v_item.status in ('pending', 'running') or v_item.ended_at > p_wait.deadline then
      if p_unfinished is null then
        return null;
      end if;
      v_outcome := p_unfinished;
    elsif v_bytes > c_max_bytes then
      v_outcome := case v_item.status when 'done' then c_too_large else jsonb_build_object('status', v_item.status) end;
    else
      select coalesce(i.outcome,
        case when i.child_id is not null then mdm._outcome_of_job(i.child_id) end,
        (select jsonb_build_object('status', 'done', 'result', g.value)
        from mdm.aa_job_signal g
        where g.key = i.signal and (g.tenant_id = i.tenant_id or (g.tenant_id is null and i.tenant_id is null))),
        '{"status": "deleted"}')
      into v_outcome
      from mdm.aa_job_wait_item i
      where (i.job_id, i.wait_no, i.place) = (p_wait.job_id, p_wait.wait_no, v_item.place);
      v_bytes := v_bytes + coalesce(octet_length(coalesce(v_outcome -> 'result', v_outcome -> 'error')::text), 0);
      v_outcome := case when v_bytes > c_max_bytes and v_outcome ? 'result' then c_too_large else v_outcome end;
    end if;
    v_outcomes := v_outcomes
      || (v_outcome || jsonb_strip_nulls(jsonb_build_object('job_id', v_item.child_id, 'signal', v_item.signal)));
  end loop;
  return to_jsonb(v_outcomes);
end
$$;

comment on function mdm._wait_outcomes(mdm.aa_job_wait, jsonb) is
  'Returns the outcomes of a wait in order. An unfinished item gets p_unfinished; if that is NULL, so is the result. '
  'Private.';

-- It goes up rather than down, because a job has few ancestors and may have many descendants. UNION ends a cycle.
create or replace function mdm._waiting_ancestors(p_job_id bigint)
returns setof bigint
language plpgsql
stable
parallel safe
as $$
begin
  return query
    with recursive ancestor (id, is_start) as (
      values (p_job_id, true)
      union
      select p.job_id, false
      from ancestor a
      cross join lateral (
        select i.job_id
        from mdm.aa_job_wait_item i
        where i.child_id = a.id
          and (select w.state = 'open' from mdm.aa_job_wait w where w.job_id = i.job_id and w.wait_no = i.wait_no)
        offset 0) p)
    select a.id from ancestor a where not a.is_start;
end
$$;

comment on function mdm._waiting_ancestors(bigint) is
  'Returns the jobs that wait for a job, directly or through others. In a cycle, it is one of them. Private.';
