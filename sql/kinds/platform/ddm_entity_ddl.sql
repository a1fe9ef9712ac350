-- Restricts the DDL of logins that build indexes. They have the privileges of ddm_entity's owner, so they could add a
-- trigger, policy or default that runs as mdm_owner when our functions touch the table, or a function that is mistaken
-- for one of ours. They may therefore only build indexes and create their own tables. Such a table may not be in this
-- schema, and may not inherit: its rows would count as rows of ddm_entity, and its checks would run as the role that
-- updates them.
-- An event trigger usually needs a superuser, and its function runs as the role that runs DDL, so the installer owns
-- both. If it is missing, `jobrunner doctor` warns.
-- mdm._has_old_ddl_trigger and `doctor` recognize an older function by the lack of ", tenant_id, id" in its source.
-- The caller controls search_path until it is set below, and also how strings are parsed, so use no backslashes.
do $do$
begin
  create or replace function mdm._refuse_other_ddl()
  returns event_trigger
  language plpgsql
  as $$
  begin
    if pg_catalog.pg_has_role(session_user, pg_catalog.to_regrole('mdm_entity_owner'), 'member') is not true
      or pg_catalog.pg_has_role(session_user, pg_catalog.to_regrole('mdm_owner'), 'member')
      or (tg_event operator(pg_catalog.=) 'ddl_command_start'
        and tg_tag operator(pg_catalog.=) any (
          array['DROP INDEX', 'COMMENT', 'CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'DROP TABLE']))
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
    -- Only the forms that mdm._attribute_index and mdm._gin_index produce, which call nothing but built-in functions.
    if tg_tag = 'CREATE INDEX'
      and current_setting('standard_conforming_strings') = 'on'
      and current_query() ~ ('^create index concurrently ([a-z0-9_]+|"([^"]|"")+") ON mdm[.]ddm_entity USING '
        '(btree [(]+attributes ->> ''([^'']|'''')*''::text[)]+(::numeric[)]+)?(, tenant_id, id[)])?'
        '|gin [(]attributes jsonb_path_ops[)]) '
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
    'Event trigger that limits index logins to index builds and their own tables.';
  revoke all on function mdm._refuse_other_ddl() from public;
  -- If another role had created this function first, it could replace it and act as any superuser who runs DDL.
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
    comment on event trigger mdm_refuse_other_tables is
      'Logins that build indexes make no tables in schema mdm, and none that inherit (mdm jobs).';
  end if;
exception
  -- Some hosts let their main login create event triggers, so try instead of asking for a superuser.
  when insufficient_privilege then null;
end
$do$;
