-- Under plain.sql, a first installation is one transaction, which keeps its locks. A writer that it blocks on one of
-- the platform's tables may hold another, which the installer would then never get. So this locks all tables at once
-- that will get a trigger, or a stand-in's foreign key.
do $$
declare
  c_tables constant regclass[] := array(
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
    perform pg_temp.lock_tables(c_tables, 'share row exclusive');
  end if;
end
$$;
