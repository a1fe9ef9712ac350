-- The rows of job_workflow. A workflow can have millions of jobs, so both what is read and what is returned have a
-- budget. The tables of waits have no tenant policy: they are reached only through jobs that the login can see.

-- Returns a job and its visible ancestors, each with the wait and the place that lead down to the job.
-- A job with an idempotency key can have several parents, of which this takes one.
create or replace function mdm._lineage(p_job_id bigint)
returns table (job_id bigint, height int, wait_no int, place int)
language plpgsql
stable
parallel safe
as $$
declare
  c_most_levels constant int := 100;
  v_ids bigint[] := array[]::bigint[];
begin
  job_id := p_job_id;
  for v_height in 0 .. c_most_levels loop
    height := v_height;
    return next;
    v_ids := v_ids || job_id;
    select i.job_id, i.wait_no, i.place
    into job_id, wait_no, place
    from mdm.aa_job_wait_item i
    where i.child_id = v_ids[height + 1]
      and (i.wait_no > 0) is true
      and i.job_id <> all (v_ids)
      and (select true from mdm.aa_job j where j.id = i.job_id)
    limit 1;
    exit when not found;
  end loop;
end
$$;

-- Returns the items of a wait. p_statuses has the statuses of its outcomes, or is NULL while it has none.
-- Jobs and signals can be purged after a wait has closed, and a signal can come too late. The outcomes then say what
-- the handler was told. Inlined.
create or replace function mdm._shown_items(p_job_id bigint, p_wait_no int, p_statuses jsonb)
returns table (place int, child_id bigint, signal text, status text, ended_at timestamptz)
language sql
stable
parallel safe
as $$
  select i.place, i.child_id, i.signal,
    coalesce(case
      when i.child_id is null or i.status = 'deleted' then p_statuses ->> (i.place - 1)
      when i.status = 'pending' and i.ended_at is not null then 'dlq'  -- it needs a repair
    end, i.status),
    i.ended_at
  from mdm._item_states(p_job_id, p_wait_no) i;
$$;

-- Counts all items of a wait by status, and returns the places of the first jobs and signals of each.
create or replace function mdm._summarize_wait(
  p_job_id bigint,
  p_wait_no int,
  p_statuses jsonb,
  out o_counts jsonb,
  out o_places int[])
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_examples constant int := 5;
begin
  with part as materialized (
    select i.status, count(*) as items, (array_agg(i.place order by i.place))[:c_examples] as places
    from mdm._shown_items(p_job_id, p_wait_no, p_statuses) i
    group by i.status, i.signal is null)
  select (select jsonb_object_agg(c.status, c.items)
      from (select p.status, sum(p.items) as items from part p group by p.status) c),
    array(select unnest(p.places) from part p)
  into o_counts, o_places;
end
$$;

-- Returns the unsorted rows of job_workflow, which are a limited part of a workflow's tree.
-- It visits the job itself first, then its ancestors, and then the other jobs level by level. Within a job, the latest
-- waits come first. path has the wait number and place of each step down from the root, and so sorts the rows into a
-- tree.
create or replace function mdm._workflow_rows(p_job_id bigint)
returns table (
  path int[],
  type text,
  job_id bigint,
  parent_id bigint,
  name text,
  status text,
  since timestamptz,
  ended_at timestamptz,
  deadline timestamptz,
  size int,
  counts jsonb)
language plpgsql
stable
parallel safe
as $$
declare
  c_first_items constant int := 10;
  c_most_waits constant int := 30;
  v_rows_left int := 200;
  v_reads_left int := 120000;
  v_queue jsonb[];
  v_next int := 0;
  v_expanded bigint[] := array[]::bigint[];
  v_node record;
  v_wait record;
  v_item record;
  v_statuses jsonb;
  v_places int[];
begin
  with line as materialized (select l.* from mdm._lineage(p_job_id) l)
  select array_agg(to_jsonb(l) || jsonb_build_object(
      'parent_id', (select a.job_id from line a where a.height = l.height + 1),
      'path', array(
        select s.step
        from line a
        cross join lateral (values (1, a.wait_no), (2, a.place)) s (no, step)
        where a.height > l.height
        order by a.height desc, s.no)) order by l.height)
  into v_queue
  from line l;

  while v_next < cardinality(v_queue) loop
    v_next := v_next + 1;
    select n.*
    into v_node
    from jsonb_to_record(v_queue[v_next])
      n (job_id bigint, parent_id bigint, path int[], wait_no int, place int, status text, ended_at timestamptz);
    return query
      select v_node.path, 'job', v_node.job_id, v_node.parent_id, j.job_kind,
        case when w.is_waiting then 'waiting' else coalesce(j.status::text, v_node.status) end,
        j.created_at, coalesce(j.completed_at, v_node.ended_at), null::timestamptz, w.waits, null::jsonb
      from (
        select count(*)::int as waits, bool_or(o.state = 'open') as is_waiting
        from mdm.aa_job_wait o
        where o.job_id = v_node.job_id
          and o.wait_no > 0
          and (select true from mdm.aa_job v where v.id = v_node.job_id)) w
      left join mdm.aa_job j on j.id = v_node.job_id;
    continue when v_node.job_id = any (v_expanded) or not exists (select from mdm.aa_job j where j.id = v_node.job_id);
    v_expanded := v_expanded || v_node.job_id;

    for v_wait in
      select w.*, w.size = 1 and mdm._is_sleep(w) as is_sleep, w.state = 'open' and mdm._is_decided(w) as is_decided
      from mdm.aa_job_wait w
      where w.job_id = v_node.job_id
        and w.wait_no > 0
        and (w.wait_no = v_node.wait_no or w.wait_no > (
          select max(o.wait_no) - c_most_waits from mdm.aa_job_wait o where o.job_id = v_node.job_id))
      order by w.wait_no desc
    loop
      continue when v_rows_left <= 0 and v_wait.wait_no is distinct from v_node.wait_no;
      v_statuses := jsonb_path_query_array(v_wait.outcomes, '$[*].status');
      v_places := array[]::int[];
      counts := null;
      if not v_wait.is_sleep and v_rows_left > 0 then
        if v_wait.size <= v_reads_left then
          v_reads_left := v_reads_left - v_wait.size;
          select s.o_counts, s.o_places
          into counts, v_places
          from mdm._summarize_wait(v_node.job_id, v_wait.wait_no, v_statuses) s;
        end if;
        v_places := v_places || array(select generate_series(1, least(v_wait.size, c_first_items)));
      end if;
      return query
        select v_node.path || v_wait.wait_no, case when v_wait.is_sleep then 'sleep' else 'wait' end, null::bigint,
          v_node.job_id, v_wait.name,
          case
            when v_wait.state = 'open' then 'waiting'
            when v_wait.state = 'reset' then 'reset'
            when v_statuses ? 'timeout' then 'timeout'
            when v_statuses @? '$[*] ? (@ != "done" && @ != "pending")' then 'failed'
            else 'done'
          end,
          v_wait.opened_at, v_wait.closed_at, v_wait.deadline, case when v_wait.is_sleep then 0 else v_wait.size end,
          counts;
      v_rows_left := v_rows_left - 1;

      for v_item in
        select i.*, v_node.path || v_wait.wait_no || i.place as path
        from (select distinct unnest(v_places)) p (place)
        cross join lateral (
          select s.*
          from mdm._shown_items(v_node.job_id, v_wait.wait_no, v_statuses) s
          where s.place = p.place
          offset 0) i
        where (v_wait.wait_no, i.place) is distinct from (v_node.wait_no, v_node.place)  -- that job is in the queue
        order by i.place
      loop
        v_rows_left := v_rows_left - 1;
        if v_item.child_id is not null then
          v_queue := v_queue || jsonb_build_object('job_id', v_item.child_id, 'parent_id', v_node.job_id,
            'path', v_item.path, 'status', v_item.status, 'ended_at', v_item.ended_at);
        else
          return query
            select v_item.path, case when v_item.signal is null then 'sleep' else 'signal' end, null::bigint,
              v_node.job_id, coalesce(v_item.signal, v_wait.name),
              case
                when v_wait.is_decided and v_item.ended_at > v_wait.deadline then 'skipped'
                when v_item.status <> 'pending' then v_item.status
                when v_wait.is_decided and v_item.signal is not null then 'skipped'
                when v_wait.state = 'open' then 'waiting'
                when v_wait.state = 'closed' then 'skipped'
                else 'reset'
              end,
              null::timestamptz, v_item.ended_at, null::timestamptz, 0, null::jsonb;
        end if;
      end loop;
    end loop;
  end loop;
end
$$;

-- Returns up to 1,000 signals that have reached the waits of a job, with the logins that sent them.
create or replace function mdm._received_signals(p_job mdm.aa_job)
returns table (key text, sent_at timestamptz, sender text)
language plpgsql
stable
parallel safe
as $$
declare
  c_most_items constant int := 1000;
begin
  return query
    select r.signal, r.at, mdm._signal_sender(r.signal, p_job.tenant_id, r.at)
    from (
      select distinct i.signal, coalesce(least(i.ended_at, w.closed_at), w.opened_at) as at
      from mdm.aa_job_wait w
      cross join lateral (select jsonb_path_query_array(w.outcomes, '$[*].status') offset 0) o (statuses)
      cross join lateral (
        select s.signal, s.ended_at
        from mdm._shown_items(w.job_id, w.wait_no, o.statuses) s
        where s.place <= c_most_items and s.signal is not null and s.status = 'done'
          and (s.ended_at > w.deadline and w.state = 'open') is not true
        offset 0) i
      where w.job_id = p_job.id
        and w.wait_no > 0
        and (w.outcomes is null or w.outcomes @? '$[*].signal')
      limit c_most_items) r;
end
$$;
