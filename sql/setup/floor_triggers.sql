-- ENABLE TRIGGER ALL, as after pg_restore --disable-triggers, leaves triggers that do not fire for replicated rows.
do $$
declare
  c_changes constant text := (
    select string_agg(format('enable always trigger %I', t.tgname), ', ' order by t.tgname)
    from pg_catalog.pg_trigger t
    where t.tgrelid = 'mdm.aa_job'::regclass
      and t.tgfoid = 'mdm.lower_floors'::regproc
      and t.tgenabled <> 'A');
begin
  if c_changes is not null then
    call pg_temp.run_with_retries($lock$call pg_temp.lock_table('mdm.aa_job', 'share row exclusive');$lock$);
    execute 'alter table mdm.aa_job ' || c_changes;
  end if;
end
$$;
