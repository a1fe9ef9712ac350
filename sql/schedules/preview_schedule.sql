-- Checks an expression as set_app_schedule does, and lists its next run times.
create or replace function mdm.preview_schedule(p_cron text, p_options jsonb default '{}')
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_options jsonb;
  v_problem jsonb;
  v_at timestamptz := clock_timestamp();
  v_times timestamptz[] := array[]::timestamptz[];
begin
  perform mdm.require_isolation();
  v_options := mdm._schedule_options(p_options, '{"count": 5}');
  if v_options ->> 'count' !~ '^([1-9][0-9]?|100)$' then
    raise exception using errcode = 'MJ005', message = format('count is %s', left(v_options ->> 'count', 50)),
      hint = 'Use 1 to 100.';
  end if;
  v_problem := mdm._timing_problem(p_cron, v_options);
  if v_problem is not null then
    return v_problem;
  end if;
  while cardinality(v_times) < (v_options ->> 'count')::int loop
    v_at := mdm.next_time(p_cron, v_options ->> 'timezone', v_at);
    v_times := v_times || v_at;
  end loop;
  return jsonb_build_object('times', v_times);
end
$$;

comment on function mdm.preview_schedule(text, jsonb) is
  'Returns the next run times of an expression as {"times": [...]}, or the problem that mdm.set_app_schedule would '
  'return for it. p_options has any of timezone, min_interval, strict and count (default 5, at most 100). Errors: '
  'MJ005 invalid option.';
