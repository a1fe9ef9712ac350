-- yoyo's tables exist once `jobrunner migrate` has run. Give them to the owner, so that any installer can use them, and
-- add the migrations that psql applied: version 0.1.0 looks only there to see that the schema is newer.
do $$
declare
  v_table regclass;
begin
  for v_table in
    select c.oid
    from pg_catalog.pg_class c
    where c.relnamespace = 'mdm'::regnamespace
      and c.relname in ('_yoyo_log', '_yoyo_migration', '_yoyo_version', 'yoyo_lock')
      and c.relowner <> mdm._owner()
  loop
    execute format('alter table %s owner to %s', v_table, mdm._owner());
  end loop;
  if to_regclass('mdm._yoyo_migration') is not null then
    insert into mdm._yoyo_migration (migration_hash, migration_id, applied_at_utc)
    select encode(sha256(convert_to(m.id, 'UTF8')), 'hex'), m.id, m.applied_at at time zone 'UTC'
    from mdm.aa_schema_migration m
    on conflict do nothing;
  end if;
end
$$;
