-- Under plain.sql, a first installation is one transaction, which keeps its locks. A writer that it blocks on one of
-- the platform's tables may hold another, which the installer would then never get. So this locks all tables at once
-- that will get a trigger, or a stand-in's foreign key. Each attempt tries another order, and ends well before a
-- blocked writer would report a deadlock.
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
      begin
        set local lock_timeout = %s;
        execute format('lock table %%s in share row exclusive mode', array_to_string(
          array(select t.oid::regclass from unnest(%L::oid[]) t (oid) order by random()), ', '));
      end
      $lock$
    $attempt$, 800 / cardinality(c_tables), c_tables));
  end if;
end
$$;
