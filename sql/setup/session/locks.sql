-- DDL beside running jobs. Clients lock our tables in every order, so waiting for one table while holding another
-- can deadlock. The installer therefore queues for one table at most. If any other lock is taken, it releases
-- everything and tries again. The session's lock_timeout limits the total time.
create or replace procedure pg_temp.run_with_retries(p_statements text)
language plpgsql
as $$
declare
  c_patience constant text := current_setting('lock_timeout');
  c_deadline constant timestamptz := clock_timestamp() + nullif(c_patience::interval, '0');
  v_started_at timestamptz;
begin
  loop
    v_started_at := clock_timestamp();
    begin
      set local lock_timeout = '1ms';
      execute p_statements;
      perform set_config('lock_timeout', c_patience, true);
      return;
    exception
      when lock_not_available or deadlock_detected then
        if clock_timestamp() > c_deadline then
          raise exception 'other transactions kept a table or view locked for more than %', c_patience
            using errcode = 'lock_not_available',
              hint = 'Look for long transactions in pg_stat_activity; it is safe to try again.';
        end if;
    end;
    -- Clients get at least as much time as this attempt may have blocked them.
    perform pg_sleep_for(clock_timestamp() - v_started_at + random() * interval '50 ms');
  end loop;
end
$$;

-- Queues for a busy table. The wait outlasts the default deadlock_timeout, after which autovacuum gives way,
-- and is shorter than the lock timeouts of the jobs that queue behind it.
create or replace procedure pg_temp.lock_table(p_table regclass, p_mode text default 'access exclusive')
language plpgsql
set lock_timeout = '1500ms'
as $$
begin
  execute format('lock table %s in %s mode', p_table, p_mode);
end
$$;

grant execute on routine pg_temp.run_with_retries, pg_temp.lock_table to public;
