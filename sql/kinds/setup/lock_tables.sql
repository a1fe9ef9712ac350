-- Locks all these tables and sequences or none, and tries again until lock_timeout, so that it causes no deadlock.
-- A blocked session looks for a deadlock after deadlock_timeout, and would find one if this were waiting for it then.
-- So only the first lock, for which this holds no other, may take longer. Autovacuum needs that time to give way.
create or replace function pg_temp.lock_tables(p_tables regclass[], p_mode text default 'access exclusive')
returns void
language plpgsql
as $$
declare
  c_timeout constant text := current_setting('lock_timeout');
  c_deadline constant timestamptz := clock_timestamp() + nullif(c_timeout::interval, '0');
  c_patience constant interval := current_setting('deadlock_timeout')::interval / 4;
  v_tables regclass[] := p_tables;
  v_table regclass;
  v_started_at timestamptz;
  v_wait_ms int;
begin
  loop
    v_started_at := clock_timestamp();
    v_wait_ms := 1500;
    begin
      foreach v_table in array v_tables loop
        perform set_config('lock_timeout', greatest(1, v_wait_ms)::text, true);
        execute coalesce(
          -- LOCK refuses a sequence. This locks it, and changes nothing.
          (select format('alter table %s owner to %s', v_table, c.relowner::regrole)
            from pg_catalog.pg_class c where c.oid = v_table and c.relkind = 'S'),
          concat('lock table ', v_table, ' in ', p_mode, ' mode', case v_wait_ms when 0 then ' nowait' end));
        v_wait_ms := greatest(0, 1000 * extract(epoch from v_started_at + c_patience - clock_timestamp()));
      end loop;
      perform set_config('lock_timeout', c_timeout, true);
      return;
    exception
      when lock_not_available or deadlock_detected then
        if clock_timestamp() > c_deadline then
          raise exception 'other transactions kept a table or view locked for more than %', c_timeout
            using errcode = 'lock_not_available', detail = format('The last was %s.', v_table),
              hint = 'Look for long transactions in pg_stat_activity, or stop your application. Then try again.';
        end if;
        v_tables := v_table || array_remove(v_tables, v_table);  -- the others seem to take this one first
    end;
    -- Clients get at least as much time as this attempt may have blocked them.
    perform pg_sleep_for(clock_timestamp() - v_started_at + random() * interval '50 ms');
  end loop;
end
$$;
