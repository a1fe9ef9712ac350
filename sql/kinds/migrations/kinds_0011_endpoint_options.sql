-- The stand-in for endpoints gets two optional columns. If somebody has added a column of either name, it stays as it
-- is. A trigger checks the values, because the error of a CHECK constraint would quote the row with its secrets.
call pg_temp.migrate('kinds_0011_endpoint_options', $migration$

call pg_temp.if_stand_in('mdm.aa_webhook_endpoint', $$
  do $do$
  declare
    v_column record;
  begin
    for v_column in
      select c.name, c.type, c.description
      from (
        values
          ('headers', 'jsonb', 'More headers for each request, as an object of strings. The values are secrets.'),
          ('max_concurrency', 'int', 'The most requests at a time, if that is below the runner''s limit.')
      ) c (name, type, description)
      where not exists (
        select
        from pg_catalog.pg_attribute a
        where a.attrelid = 'mdm.aa_webhook_endpoint'::regclass
          and a.attname = c.name)
      order by c.name
    loop
      call pg_temp.lock_table('mdm.aa_webhook_endpoint');
      execute format('alter table mdm.aa_webhook_endpoint add column %I %s', v_column.name, v_column.type);
      execute format('comment on column mdm.aa_webhook_endpoint.%I is %L', v_column.name, v_column.description);
    end loop;
  end
  $do$;
  comment on column mdm.aa_webhook_endpoint.event_types is
    'Subscribed event types; empty for all. A final * matches the rest of a type.';
$$);

$migration$);
