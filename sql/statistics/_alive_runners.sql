-- Returns the runners that count as alive for operators: in lists, counts, explanations and warnings.
-- A killed runner stays registered for 90 seconds, but its sessions end at once. So do those of a runner that is about
-- to reconnect, which can take it half a minute to notice. So it gets as long as early recovery gives it.
-- Claims ask _live_runners, which is cheaper.
create or replace function mdm._alive_runners()
returns setof mdm.aa_job_runner
language plpgsql
as $$
declare
  c_silent_since constant timestamptz := clock_timestamp() - mdm._gone_after();
begin
  return query
    select r.*
    from mdm._live_runners() r
    where case
      when r.seen_at > c_silent_since then true
      else r.runner_id not in (select d.runner_id from mdm._disconnected_runners() d)
    end;
end
$$;
