-- One transaction of mdm.heartbeat. Only the leases can fail the call: the worker needs their answer in any case.
create or replace function mdm.heartbeat_step(
  p_part text,
  p_worker_id text,
  p_kinds text[],
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_options jsonb)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set lock_timeout = '5s'
as $$
declare
  c_job_ids constant bigint[] := coalesce(p_job_ids, '{}');
  c_lease_nos constant bigint[] := coalesce(p_lease_nos, '{}');
begin
  perform mdm.require_isolation();
  if p_part = 'start' then
    perform mdm._check_heartbeat(p_worker_id, p_kinds, c_job_ids, c_lease_nos, p_options);
    perform mdm._keep_registered(p_worker_id, p_kinds, p_options);
    perform mdm._end_stopped_holds(p_worker_id, c_lease_nos);
    return mdm._keep_leases(p_worker_id, c_job_ids, c_lease_nos);
  elsif p_part = 'leases' then  -- by now the worker may have jobs that it has not named, so its holds must stay
    return mdm._keep_leases(p_worker_id, c_job_ids, c_lease_nos);
  elsif p_part is null or p_part not in ('timers', 'cleanup') then
    raise exception using errcode = 'MJ005', message = format('a heartbeat has no part %L', p_part),
      hint = 'Call mdm.heartbeat instead.';
  elsif cardinality(p_kinds) > 0 then
    begin
      if p_part = 'timers' then
        return to_jsonb(mdm._run_timers());
      end if;
      return to_jsonb(mdm._clean_up_if_due(c_job_ids, c_lease_nos));
    exception
      when others then
        raise warning 'heartbeat: % failed: %', p_part, sqlerrm using errcode = sqlstate;
    end;
  end if;
  return case p_part when 'timers' then to_jsonb(0) else to_jsonb(false) end;
end
$$;

comment on function mdm.heartbeat_step(text, text, text[], bigint[], bigint[], jsonb) is
  'One transaction of mdm.heartbeat, which you should call instead. p_part is start, timers, cleanup or leases. '
  'Errors: MJ005 invalid argument.';
