-- Installs or upgrades mdm jobs. `jobrunner migrate --sql` and bin/migrate-sql fill in the options and the files, and
-- print this one statement. Do not edit the result: print it again from a later release, as a new migration.
--
-- A first installation is one transaction, or joins the caller's. An upgrade commits wherever `jobrunner migrate` does,
-- because one that kept its locks would deadlock with running jobs. So run an upgrade outside a transaction, and
-- without other statements in the same query. On a newer schema, this statement changes nothing.
do $install$
declare
  -- The options, the checksum of the files, and the files as {list, path, text} in the order in which they run.
  -- [generated]
  -- Some tools rewrite backslashes, question marks and lines that start with a comment. So the text of the files has
  -- names for the first two, and is indented.
  c_bodies constant text[] := array(
    select replace(replace(replace(replace(c_files[n][3], chr(13), ''), chr(10) || '  ', chr(10)),
      '<backslash>', chr(92)), '<question>', chr(63))
    from generate_subscripts(c_files, 1) n
    order by n);
  c_key constant bigint := x'6d646d6a6f6273'::bigint;  -- see lock.sql
  c_role constant name := current_user;
  c_lock_timeout constant text := current_setting('lock_timeout');
  c_messages constant text := current_setting('client_min_messages');
  c_jit constant text := current_setting('jit');  -- see obstacles/survey.sql
  v_revision int;  -- of these files
  v_installed int;  -- the revision of the database
  v_incomplete text[];  -- the lists with a function or view that the database lacks
  v_is_live boolean := false;  -- other sessions may be using the queue
  v_may_commit boolean := true;
  v_in_steps boolean := false;
  v_is_current boolean;
  v_refusal text;
  v_step record;
  v_path text;
  v_detail text;
  v_hint text;
begin
  -- Many tools show only an error's message, so the messages here include the remedy.
  if c_checksum <> (
    select encode(sha256(convert_to(string_agg(c_files[n][1] || c_files[n][2] || c_bodies[n], '' order by n), 'UTF8')),
      'hex')
    from generate_subscripts(c_files, 1) n)
  then
    raise exception 'the SQL of mdm jobs was changed on its way to the database, so nothing was installed: print it '
      'again, and have your tool send the file as it is, in UTF-8'
      using errcode = 'data_corrupted', hint = 'Turn off placeholders, formatting and the removal of comments.';
  end if;

  select substring(c_bodies[n] from 'schema_revision = ([0-9]+)')
  into v_revision
  from generate_subscripts(c_files, 1) n
  where c_files[n][2] = 'setup/revision.sql';
  execute (select c_bodies[n] from generate_subscripts(c_files, 1) n where c_files[n][2] = 'setup/read_installed.sql');
  v_installed := nullif(current_setting('mdm.installed_revision'), '');
  if v_installed > v_revision then
    raise warning 'mdm jobs: nothing was changed, because schema mdm is revision %, newer than this file (%)',
      v_installed, v_revision;
    return;
  end if;
  if v_installed = v_revision then
    v_incomplete := array(
      select distinct c_files[n][1]
      from generate_subscripts(c_files, 1) n
      cross join lateral regexp_matches(c_bodies[n], '^create or replace [a-z]+ mdm[.]([a-z0-9_]+)', 'gn') m
      where c_files[n][1] like '%repeatable.sql'
        and m[1] not in (
          select p.proname from pg_catalog.pg_proc p where p.pronamespace = to_regnamespace('mdm')
          union all
          select c.relname from pg_catalog.pg_class c where c.relnamespace = to_regnamespace('mdm')));
  end if;

  reset role;
  if current_user <> c_role then
    raise exception 'mdm jobs cannot be installed after SET ROLE: log in as %, or connect with options=-crole=%',
      c_role, c_role
      using errcode = 'object_not_in_prerequisite_state', hint = 'The installer changes roles, and then resets them.';
  end if;

  <<steps>>
  for v_step in
    with file as (
      select n, c_files[n][1] as list, substring(replace(c_files[n][1], '.sql', '') from '[a-z]+$') as phase,
        c_files[n][2] as path, c_bodies[n] as body
      from generate_subscripts(c_files, 1) n),
    -- The preflight needs the checksums of the migrations, so they first run once without effect.
    run as (
      select f.n, f.list, f.phase, f.path, f.body from file f
      union all
      select f.n, f.list, 'checksums', f.path, f.body from file f where f.phase = 'migrations')
    select r.phase, array_agg(r.list order by r.n) as lists, array_agg(r.path order by r.n) as paths,
      array_agg(r.body order by r.n) as bodies
    from run r
    group by r.phase, case when r.phase in ('migrations', 'cleanup') then r.n end
    order by r.phase <> 'start', r.phase <> 'checksums', min(r.n)
  loop
    loop
      if v_in_steps then
        -- The session holds the installer's lock only across the commit, so that a step that fails releases it.
        perform pg_advisory_lock(c_key);
        commit;
        set transaction isolation level read committed;
        perform pg_advisory_xact_lock(c_key), pg_advisory_unlock(c_key);
      end if;

      -- Without a commit, the local settings of one step would last into the next.
      set local client_min_messages = warning;
      set local lock_timeout = '1min';
      set local mdm.repeat_step = off;
      perform set_config('mdm.engine_only', c_engine_only::text, true),
        set_config('mdm.no_roles', case when c_no_roles then 'on' else 'off' end, true),
        set_config('mdm.list_migrations', case when v_step.phase = 'checksums' then 'on' else 'off' end, true);

      -- The subtransaction also gives each step its own transaction ID, by which it recognizes what it has written.
      begin
        for i in 1..cardinality(v_step.paths) loop
          continue when v_step.lists[i] like 'kinds/%' and current_setting('mdm.with_kinds', true) = 'false';
          v_path := v_step.paths[i];
          execute v_step.bodies[i];
          if v_path = 'setup/lock.sql' then
            perform pg_advisory_xact_lock(c_key), pg_advisory_unlock(c_key);
          end if;
        end loop;

        if v_step.phase = 'preflight' and to_regtype('mdm.audit_action') is null then
          -- Create the type with all of the engine's values. One that a migration added could not be used until the
          -- commit, but the caller may need it in the same transaction, for example to set a schedule.
          create type mdm.audit_action as enum ('job_enqueued', 'job_done', 'job_dlq', 'job_replay', 'job_discard',
            'job_stop', 'job_kind_changed', 'job_schedule_changed');
          execute format('alter type mdm.audit_action owner to %I', pg_temp.role_for('mdm_platform'));
        elsif v_step.phase = 'repeatable' then
          set local mdm.section_start = '';  -- ends an adoption
          -- `jobrunner migrate --check` compares these checksums with its own files.
          with loaded as (
            select distinct f.path, encode(sha256(convert_to(f.body, 'UTF8')), 'hex') as sha256
            from unnest(v_step.lists, v_step.paths, v_step.bodies) f (list, path, body)
            where f.list not like 'kinds/%' or current_setting('mdm.with_kinds')::boolean),
          removed as (
            delete from mdm.aa_schema_object o where o.path not in (select l.path from loaded l))
          insert into mdm.aa_schema_object as o (path, sha256)
          select l.path, l.sha256 from loaded l
          on conflict (path) do update
          set sha256 = excluded.sha256, loaded_at = clock_timestamp()
          where o.sha256 <> excluded.sha256;
        end if;
      exception
        when others then
          -- check_database.sql refuses to install the engine alone where the built-in kinds are installed. But if the
          -- engine is up to date, a tool is only replaying an earlier migration of the application, which must succeed.
          if v_path = 'setup/check_database.sql' and sqlstate = '55000' and not c_no_roles and v_incomplete = '{}' then
            raise warning 'mdm jobs: nothing was changed, because schema mdm has the built-in kinds, and this file '
              'does not';
            exit steps;
          end if;
          get stacked diagnostics v_detail = pg_exception_detail, v_hint = pg_exception_hint;
          raise exception 'sql/%: %', v_path, concat_ws('. ', sqlerrm, nullif(v_detail, ''), nullif(v_hint, ''))
            using errcode = sqlstate, hint = 'It is safe to run this statement again.';
      end;
      exit when current_setting('mdm.repeat_step') = 'off';
    end loop;

    if v_step.phase = 'start' then
      perform set_config('mdm.migrations', '{}', false);
      -- A transaction that has created or adopted the tables has locked them all, so no job can be in its way.
      v_is_live := to_regprocedure('mdm.job_schema_version()') is not null and exists (
        select
        from pg_catalog.pg_class c
        where c.relnamespace = to_regnamespace('mdm')
          and c.relkind = 'r'
          and c.relname ~ '^aa_job(_|$)'
          and c.oid not in (
            select l.relation
            from pg_catalog.pg_locks l
            where l.pid = pg_backend_pid() and l.locktype = 'relation' and l.mode = 'AccessExclusiveLock'));
    end if;
    if v_step.phase = 'start' and v_is_live then
      -- Find out whether the caller has opened a transaction, in which we cannot commit. No function tells, and simply
      -- trying does not work, because COMMIT always fails in a block with an exception handler. So compare two errors.
      -- The first is what PostgreSQL says wherever a commit is forbidden, as under EXECUTE. The second is the same if
      -- the caller has a transaction, and otherwise blames the handler's subtransaction.
      begin
        execute 'do $$ begin commit; end $$';
      exception
        when invalid_transaction_termination then v_refusal := sqlerrm;
      end;
      begin
        commit;
      exception
        when invalid_transaction_termination then v_may_commit := sqlerrm <> v_refusal;
      end;
      v_in_steps := v_may_commit;
    elsif v_step.phase = 'preflight' and current_setting('mdm.adopting') <> '' then
      v_in_steps := false;  -- a copy is adopted and upgraded in one transaction
    elsif v_step.phase = 'preflight' and not v_may_commit then
      v_is_current := coalesce(v_installed = v_revision, false);
      if v_is_current then
        -- The functions hold the name that mdm.tenant_setting() had when they were loaded.
        v_is_current := (
          select count(distinct
            coalesce(substring(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc) from '[''](.+)['']'), '')) = 1
          from unnest(array['mdm.tenant_setting()', 'mdm.active_tenant_setting()']) f (name)
          left join pg_catalog.pg_proc p on p.oid = to_regprocedure(f.name)) and not exists (
          select
          from generate_subscripts(c_files, 1) n
          left join mdm.aa_schema_object o on o.path = c_files[n][2]
          left join mdm.aa_schema_migration m on c_files[n][2] like '%migrations/' || m.id || '.sql'
          where (c_files[n][1] not like 'kinds/%' or current_setting('mdm.with_kinds')::boolean)
            and (c_files[n][1] = any (v_incomplete)
              or o.sha256 <> encode(sha256(convert_to(c_bodies[n], 'UTF8')), 'hex')
              or (c_files[n][1] like '%migrations.sql' and m.id is null)));
      end if;
      exit when v_is_current;
      raise exception 'mdm jobs is already installed, and an upgrade cannot run in a transaction: turn off the '
        'transaction of this migration, and put no other statement in it'
        using errcode = 'active_sql_transaction',
          hint = 'If your tool always uses a transaction, have it send COMMIT before this statement, and BEGIN after.';
    elsif v_step.phase = 'repeatable' then
      v_in_steps := v_is_live and v_may_commit;
      if not v_in_steps then
        set local mdm.upgrading = false;  -- calls in flight cannot end while we keep our locks
      end if;
    end if;
  end loop;

  perform set_config('lock_timeout', c_lock_timeout, true), set_config('client_min_messages', c_messages, true),
    set_config('jit', c_jit, true);
  if v_is_current then
    raise notice 'mdm jobs: nothing was changed, because schema mdm is up to date';
  end if;
end
$install$;
