-- Decides whether the database is a copy of 0.5.0 or later that needs adoption, and sets mdm.adopting to what is wrong:
--   owners      a dump without owners gave everything to the login that loaded it
--   history     a dump without data, or TRUNCATE, has emptied aa_schema_migration
--   text        a migration tool rewrote the plain SQL of 0.5.0, which then recorded the checksums of the wrong text
--   policies    a dump without policies
--   privileges  a dump without privileges
-- The objects of a copy may be anybody's, so nothing here calls them.
-- `jobrunner migrate --check` runs it too, possibly on a standby, so it must not write or use temporary routines.
do $$
declare
  c_first_revision constant int := 7;  -- that of 0.5.0
  -- The checksum of the checksums of that release's engine migrations.
  c_released constant text := 'b91488a568cea5c65aaaf46abd53362fc22de6988bfefe58cdf85f1f26295ba7';
  c_revision constant int := nullif(current_setting('mdm.installed_revision'), '');
  c_owner constant oid := coalesce(
    (select p.proowner from pg_catalog.pg_proc p where p.oid = to_regprocedure('mdm._no_roles()')),
    to_regrole('mdm_owner'));
  -- The table whose owner reveals a copy. If aa_job is lost, use another, so that the loss is not mistaken for a copy.
  c_owned_table constant oid := coalesce(to_regclass('mdm.aa_job'), to_regclass('mdm.aa_schema_migration'));
  v_strange text;
  v_lost int;
  v_altered int;
  v_files text;
begin
  perform set_config('mdm.adopting', '', true);

  -- The installer reads these tables, and reading a view or a policy would run its author's code.
  select string_agg(c.oid::regclass::text, ', ' order by c.relname)
  into v_strange
  from pg_catalog.pg_class c
  where c.relnamespace = to_regnamespace('mdm')
    and c.relname ~ '^(aa_schema_(migration|object)|_yoyo_(log|migration|version)|yoyo_lock)$'
    and (c.relkind <> 'r' or c.relrowsecurity or c.relhassubclass
      or (c.relname = 'aa_schema_migration'
        and not exists (select from pg_catalog.pg_attribute a where a.attrelid = c.oid and a.attname = 'sha256')));
  if v_strange is not null then
    raise exception 'schema mdm has objects with names reserved for mdm jobs: %', v_strange
      using errcode = 'duplicate_table',
        hint = 'If they are from mdm jobs, undo what was changed, such as enabling row-level security. Otherwise, '
          'rename them.';
  end if;

  -- Refuse an installation that has lost its record of migrations, because the installer would apply them all again.
  if c_revision >= c_first_revision
    and to_regclass('mdm.aa_job') is not null
    and to_regclass('mdm.aa_schema_migration') is null
  then
    raise exception 'schema mdm has lost table aa_schema_migration'
      using errcode = 'undefined_table',
        hint = 'Create it again, empty, as in sql/migrations/0001_schema.sql. The next attempt then fills it.';
  end if;

  if c_revision is null
    or c_revision not between c_first_revision and current_setting('mdm.schema_revision')::int
    or to_regclass('mdm.aa_schema_migration') is null
  then
    if current_setting('mdm.giving_up_roles', true) = 'on' and coalesce(c_revision, 0) < c_first_revision then
      raise exception 'this is a copy of a release before 0.5.0, which cannot give up its roles'
        using errcode = 'object_not_in_prerequisite_state',
          hint = 'Leave this database as it is if it is in use. For a new copy, upgrade the original first.';
    end if;
    return;
  end if;

  select count(*) filter (where m.id is null), count(*) filter (where m.sha256 <> f.sha256),
    encode(sha256(convert_to(string_agg(f.sha256, '' order by f.id), 'UTF8')), 'hex')
  into v_lost, v_altered, v_files
  from jsonb_each_text(current_setting('mdm.migrations')::jsonb) f (id, sha256)
  left join mdm.aa_schema_migration m on m.id = f.id
  where left(f.id, 4) between '0001' and '0042';

  perform set_config('mdm.adopting', case
    -- A tool changes many migrations. A single difference, or one in our own files, is an edit, which is refused.
    when v_altered > 1 and v_files = c_released then 'text'
    when current_setting('mdm.giving_up_roles', true) = 'on'
      or c_owner is distinct from (select c.relowner from pg_catalog.pg_class c where c.oid = c_owned_table)
      then 'owners'
    when v_lost > 0 then 'history'
    when exists (
      select
      from pg_catalog.pg_class c
      where c.oid in (to_regclass('mdm.aa_job'), to_regclass('mdm.aa_job_schedule'))
        and not (c.relrowsecurity and exists (
          select from pg_catalog.pg_policy p where p.polrelid = c.oid and p.polname = c.relname || '_tenant')))
      then 'policies'
    -- An ordinary upgrade restores nearly all privileges too, and needs no privilege on the database.
    when (select p.proacl is null from pg_catalog.pg_proc p where p.oid = to_regproc('mdm.claim_job'))
      and has_database_privilege(current_database(), 'create')
      then 'privileges'
    else '' end, true);
end
$$;
