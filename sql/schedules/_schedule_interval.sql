-- Tells an interval schedule from a cron expression.
create or replace function mdm._schedule_interval(p_cron text)
returns interval
language plpgsql
immutable
parallel safe
as $$
declare
  v_every interval := case when p_cron !~ '[*]' then mdm._parse_duration(p_cron) end;
begin
  -- '02:00' looks like a time of day, and months and years have no fixed length
  if v_every is not null and (
    v_every < interval '1 second' or extract(epoch from v_every) % 1 <> 0 or p_cron ~* ':|mon|[0-9 ]y|p[^t]*m')
  then
    perform mdm._raise('MJ005', format('%L is not a valid interval for a schedule', p_cron), null,
      'Use a whole number of seconds, such as 30s or 1h30m. For a time of day, months or years, use a cron expression.');
  end if;
  return v_every;
end
$$;

comment on function mdm._schedule_interval(text) is
  'Returns the interval of a schedule, or NULL for a cron expression. Raises MJ005 for an unusable one. Private.';
