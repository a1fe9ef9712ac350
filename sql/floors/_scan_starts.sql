-- Lets a periodic scan resume where it left off. This is a simpler relative of floors, for work that comes due by the
-- clock, such as schedules, expiry and retention. The caller gets its starting time from _begin_scan, and reports how
-- far it got to _end_scan.
--
-- An old snapshot keeps the index entries of all the rows that such a scan has already handled. So while one is held, a
-- session reads the whole index only once in p_whole_every, and otherwise starts at its saved position. Unlike a floor,
-- this can miss a row that appears behind that position, which then waits for the next whole scan.
--
-- The session keeps its state in the setting mdm.<scan>_scan, as {"at": time of the last whole scan, "since":
-- position}. Losing the setting only causes a whole scan.

-- Makes this session's next scan of the name p_scan read the whole index, even if _end_scan is called in between.
create or replace function mdm._forget_scan(p_scan text)
returns void
language plpgsql
as $$
begin
  perform set_config('mdm.' || p_scan || '_scan', '', false);
end
$$;

-- Returns the time from which a scan has to read; -infinity unless an old snapshot is held.
create or replace function mdm._begin_scan(p_scan text, p_whole_every interval)
returns timestamptz
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_setting constant text := 'mdm.' || p_scan || '_scan';
  c_noted constant jsonb := nullif(current_setting(c_setting, true), '')::jsonb;
begin
  if not (mdm._current_horizon()).is_held then
    if c_noted is not null then
      perform mdm._forget_scan(p_scan);
    end if;
    return timestamptz '-infinity';
  elsif (c_noted ->> 'at')::timestamptz between c_now - p_whole_every and c_now then
    return (c_noted ->> 'since')::timestamptz;
  end if;
  perform set_config(c_setting, jsonb_build_object('at', c_now, 'since', '-infinity')::text, false);
  return timestamptz '-infinity';
end
$$;

-- Records that a scan has left nothing to do before p_done_until.
-- The saved position is one minute earlier, so that the next scan still finds rows that commit a little late. Does
-- nothing unless _begin_scan has found an old snapshot.
create or replace function mdm._end_scan(p_scan text, p_done_until timestamptz)
returns void
language plpgsql
as $$
declare
  c_commit_delay constant interval := interval '1 minute';
  c_setting constant text := 'mdm.' || p_scan || '_scan';
  c_noted constant jsonb := nullif(current_setting(c_setting, true), '')::jsonb;
begin
  if c_noted is not null then
    perform set_config(c_setting, (c_noted || jsonb_build_object('since', p_done_until - c_commit_delay))::text, false);
  end if;
end
$$;
