-- Backlog sizes at a bounded cost: small ones are counted, large ones are estimated from a sample of the table's pages.
create or replace function mdm.job_backlog()
returns table (
  job_kind text,
  due bigint,
  later bigint,
  running bigint,
  dlq bigint,
  estimated text[],
  oldest_due timestamptz,
  drain_seconds double precision,
  state text,
  paused_until timestamptz,
  paused_reason text)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_sort = off
set jit = off
set max_parallel_workers_per_gather = 0
as $$
#variable_conflict use_column
declare
  c_counted constant int := 1000;
  c_counted_dead constant int := 10000;  -- fixed by job_overview
  c_sample_pages constant int := 600;
  -- Jobs that were enqueued together share pages. An estimate from fewer pages is too rough, so those jobs are counted.
  c_reliable_pages constant int := 20;
  c_recounted constant int := 30000;
  v_now timestamptz := clock_timestamp();
  v_share float8 := least(1,
    c_sample_pages * current_setting('block_size')::float8 / greatest(pg_relation_size('mdm.aa_job'), 1));
begin
  perform mdm.require_isolation();
  return query
    with overview as materialized (select o.* from mdm.job_overview(c_counted) o),
    capped as materialized (
      select o.job_kind, c.place, c.jobs
      from overview o
      cross join lateral (values ('due', o.due), ('later', o.later), ('running', o.running), ('dlq', o.dlq))
        c (place, jobs)
      where c.jobs = case c.place when 'dlq' then c_counted_dead else c_counted end),
    sample as materialized (
      select j.job_kind,
        case
          when j.status = 'dlq' then 'dlq'
          when j.status = 'running' then 'running'
          when j.status <> 'pending' then 'other'
          when j.available_at <= v_now or j.due_at is not null then 'due'
          else 'later'
        end as place,
        count(*) as jobs, sum(count(*)) over () / c_sample_pages as jobs_per_page
      from mdm.aa_job j tablesample system (100 * v_share) repeatable (0)
      where exists (select from capped)
      group by 1, 2),
    guess as materialized (
      select c.job_kind, c.place, greatest(c.jobs, (s.jobs / v_share)::bigint) as jobs,
        v_share < 1 and coalesce(s.jobs < c_reliable_pages * s.jobs_per_page, true) as rough
      from capped c
      left join sample s on s.job_kind = c.job_kind and s.place = c.place),
    recount as materialized (
      select g.job_kind, g.place, g.jobs, b.cap,
        case when g.rough then mdm.count_jobs(g.job_kind, g.place, b.cap) end as counted
      from guess g
      cross join (select c_recounted / greatest(count(*), 1)::int from guess r where r.rough) b (cap)),
    large as (
      select r.job_kind,
        jsonb_object_agg(r.place,
          case when r.counted < r.cap then r.counted else greatest(r.jobs, r.counted) end) as jobs,
        array_agg(r.place order by r.place) filter (where v_share < 1 and (r.counted < r.cap) is not true) as estimated
      from recount r
      group by r.job_kind),
    active as materialized (
      -- Idle time before the backlog began says nothing about capacity.
      select o.job_kind, k.shared_limit, coalesce((l.jobs -> 'due')::bigint, o.due) as due,
        mdm._completion_rate(o.job_kind,
          least(greatest(o.oldest_due, v_now - interval '15 minutes'), v_now - interval '10 seconds')) as per_second
      from overview o
      left join large l on l.job_kind = o.job_kind
      left join mdm.aa_job_kind k on k.job_kind = o.job_kind
      where o.due > 0 and o.state <> 'paused')
    select o.job_kind, d.due, coalesce((l.jobs -> 'later')::bigint, o.later),
      coalesce((l.jobs -> 'running')::bigint, o.running), coalesce((l.jobs -> 'dlq')::bigint, o.dlq),
      coalesce(l.estimated, '{}'), o.oldest_due,
      case
        -- Only a rate holds these jobs back, so estimate from the rate, and not from recent throughput.
        when s.o_has_rate and w.is_limited then s.o_seconds
        when w.is_limited or w.at_throughput is not null then greatest(w.at_throughput, s.o_seconds)
      end,
      o.state, o.paused_until, o.paused_reason
    from overview o
    left join large l on l.job_kind = o.job_kind
    cross join lateral (select coalesce((l.jobs -> 'due')::bigint, o.due)) d (due)
    left join mdm.job_rates() r on r.job_kind = o.job_kind
    left join active a on a.job_kind = o.job_kind
    left join lateral (
      select t.*
      from mdm._seconds_at_rate(o.job_kind, (select jsonb_object_agg(m.job_kind, m.due) from active m), v_share) t
      where a.job_kind = r.job_kind
      offset 0) s on true
    cross join lateral (
      select r.kind_limited or (r.tenants_limited and (o.oldest_due < v_now - interval '10 seconds') is not true),
        case
          when a.per_second > 0 then a.due / a.per_second
          -- The backlogs of the other members are ahead of it.
          when a.shared_limit is not null and exists (
            select
            from mdm._live_runners() l
            where o.job_kind = any (l.kinds) and coalesce(l.tenant_ids && mdm.bound_tenants(), true))
          then (
            select sum(m.due) / nullif(sum(m.per_second), 0) from active m where m.shared_limit = a.shared_limit)
        end) w (is_limited, at_throughput)
    order by o.job_kind;
end
$$;

comment on function mdm.job_backlog() is
  'Like job_overview, but large counts are estimated from a sample instead of capped; "estimated" names those columns. '
  'drain_seconds is how long the jobs that are due now will take at the recent throughput (at most the last 15 '
  'minutes) and within the kind''s rates, bursts and cool-downs, ignoring new arrivals. The rates of a shared limit '
  'count the due jobs of all its kinds. It is NULL if nothing is due, the kind is paused, or no job was done in that '
  'time although no rate is reached.';
