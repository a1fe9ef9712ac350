-- A young backlog shows no trend yet: in a healthy queue, jobs always arrive as fast as they finish.
create or replace function mdm.job_forecast()
returns table (
  job_kind text,
  due bigint,
  later bigint,
  running bigint,
  dlq bigint,
  estimated text[],
  oldest_due timestamptz,
  drain_seconds double precision,
  is_growing boolean,
  state text,
  paused_until timestamptz,
  paused_reason text)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query
    select b.job_kind, b.due, b.later, b.running, b.dlq, b.estimated, w.since,
      case
        when f.o_is_growing or (f.o_net_per_second <= 0 and b.drain_seconds is not null) then 'infinity'
        when b.drain_seconds is not null then greatest(b.drain_seconds, b.due / f.o_net_per_second)
      end,
      f.o_is_growing is true, b.state, b.paused_until, b.paused_reason
    from mdm.job_backlog() b
    cross join lateral (select case when b.due > 0 then mdm._waiting_since(b.job_kind) end offset 0) w (since)
    left join lateral (
      select l.*
      from mdm._flow(b.job_kind, w.since) l
      where w.since < clock_timestamp() - interval '1 minute' and b.state <> 'paused'
      offset 0) f on true
    order by b.job_kind;
end
$$;

comment on function mdm.job_forecast() is
  'Like job_backlog, but oldest_due counts jobs that wait for a lock key or limit, and drain_seconds allows for steady '
  'arrivals. It is infinity if the backlog is not shrinking. is_growing says that jobs keep arriving faster than they '
  'finish.';
