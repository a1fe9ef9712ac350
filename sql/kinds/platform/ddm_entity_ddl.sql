-- Who builds indexes has the rights of the table's owner: a trigger, a policy or a default of his would run with the rights of mdm_owner when our functions
-- touch the table, and so would a function that is taken for one of ours. So these logins run the DDL of index builds, and no other. They make tables of
-- their own, but none in this schema and none that inherits: its rows would be rows of ddm_entity, and its checks would run as whoever updates these.
-- An event trigger usually takes a superuser, and its function runs as whoever runs DDL: both belong to the installer. Without it, `jobrunner doctor` warns.
-- The caller's search path holds until it is set here; no backslash, since he chooses how strings are read.
do $do$
begin
  create or replace function mdm._refuse_other_ddl()
  returns event_trigger
  language plpgsql
  volatile
  parallel unsafe
  security invoker
  as $$
  begin
    if pg_catalog.pg_has_role(session_user, pg_catalog.to_regrole('mdm_entity_owner'), 'member') is not true
      or pg_catalog.pg_has_role(session_user, pg_catalog.to_regrole('mdm_owner'), 'member')
      or (tg_event operator(pg_catalog.=) 'ddl_command_start'
        and tg_tag operator(pg_catalog.=) any (array['DROP INDEX', 'COMMENT', 'CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'DROP TABLE']))
    then
      return;
    end if;
    if tg_event operator(pg_catalog.=) 'ddl_command_end'
      and not exists (
        select
        from pg_catalog.pg_event_trigger_ddl_commands() c
        where c.schema_name operator(pg_catalog.=) 'mdm'
          or exists (select from pg_catalog.pg_inherits i where i.inhrelid operator(pg_catalog.=) c.objid))
    then
      return;
    end if;
    perform pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    -- as mdm._attribute_index and mdm._gin_index write it: no function but those of PostgreSQL
    if tg_tag = 'CREATE INDEX'
      and current_setting('standard_conforming_strings') = 'on'
      and current_query() ~ ('^create index concurrently ([a-z0-9_]+|"([^"]|"")+") ON mdm[.]ddm_entity USING '
        '(btree [(]+attributes ->> ''([^'']|'''')*''::text[)]+(::numeric[)]+)?|gin [(]attributes jsonb_path_ops[)]) '
        'WHERE [(]entity_type_id = ''[0-9a-f-]+''::uuid[)]$')
    then
      return;
    end if;
    raise exception '% may only build the indexes of mdm jobs, not run %', session_user, tg_tag
      using errcode = 'insufficient_privilege',
        hint = format('Use another login, or revoke mdm_indexer from %I.', session_user);
  end
  $$;
  comment on function mdm._refuse_other_ddl() is
    'Event trigger that limits index logins to index builds and their own tables. Private.';
  revoke all on function mdm._refuse_other_ddl() from public;
  -- whoever had made one of this name before could replace it, and act as every superuser who runs DDL
  alter function mdm._refuse_other_ddl() owner to current_user;

  if not exists (select from pg_catalog.pg_event_trigger e where e.evtname = 'mdm_refuse_other_ddl') then
    create event trigger mdm_refuse_other_ddl on ddl_command_start execute function mdm._refuse_other_ddl();
    alter event trigger mdm_refuse_other_ddl enable always;
    comment on event trigger mdm_refuse_other_ddl is 'Logins that build indexes run no other DDL (mdm jobs).';
  end if;
  if not exists (select from pg_catalog.pg_event_trigger e where e.evtname = 'mdm_refuse_other_tables') then
    create event trigger mdm_refuse_other_tables on ddl_command_end
      when tag in ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO')
      execute function mdm._refuse_other_ddl();
    alter event trigger mdm_refuse_other_tables enable always;
    comment on event trigger mdm_refuse_other_tables is 'Logins that build indexes make no tables in schema mdm, and none that inherit (mdm jobs).';
  end if;
exception
  -- Some hosts let their main login create event triggers, so try instead of asking for a superuser.
  when insufficient_privilege then null;
end
$do$;
