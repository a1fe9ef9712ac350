-- Under plain.sql, a first installation is one transaction, which keeps its locks. A writer that it blocks on one of
-- the platform's tables may hold another, which the installer would then never get. So this locks all tables at once
-- that will get a trigger, or a stand-in's foreign key. Each attempt tries another order.
-- A blocked writer looks for a deadlock after deadlock_timeout, and would find one if the installer were waiting for it
-- then. So only the first lock, for which the installer holds no other, may take long.
do $$
declare
  c_tables constant oid[] := array(
    select distinct c.oid
    from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e
    join pg_catalog.pg_class c on c.relnamespace = to_regnamespace('mdm')
      and case when to_regclass('mdm.' || (e ->> 'table')) is null then e -> 'references' ? c.relname
        else e ? 'trigger' and e ->> 'table' = c.relname end
    where c.relkind in ('r', 'p')
      and has_table_privilege(c.oid, 'update, delete, truncate'));
begin
  if current_setting('mdm.repeat_step', true) = 'off'
    and current_setting('mdm.installed_version') = ''
    and c_tables <> '{}'
  then
    call pg_temp.run_with_retries(format($attempt$
      do $lock$
      declare
        c_tables constant regclass[] := array(select t.oid from unnest(%L::oid[]) t (oid) order by random());
        c_deadline constant timestamptz := clock_timestamp() + current_setting('deadlock_timeout')::interval / 4;
        v_table regclass;
        v_wait_ms int;
      begin
        call pg_temp.lock_table(c_tables[1], 'share row exclusive');
        foreach v_table in array c_tables[2:] loop
          v_wait_ms := greatest(0, 1000 * extract(epoch from c_deadline - clock_timestamp()));
          perform set_config('lock_timeout', v_wait_ms::text, true);
          execute concat('lock table ', v_table, ' in share row exclusive mode',
            case v_wait_ms when 0 then ' nowait' end);
        end loop;
      end
      $lock$
    $attempt$, c_tables));
  end if;
end
$$;
