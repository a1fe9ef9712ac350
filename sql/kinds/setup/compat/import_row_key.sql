-- Drops the foreign key from our stand-in for aa_import_row to ddm_entity, if its migration found either table in use.
-- An index build may hold ddm_entity for hours, and imports work with the key too, so the upgrade does not insist.
do $$
declare
  c_role constant name := current_user;
  c_timeout constant text := current_setting('lock_timeout');
  -- The name has a number if a table that the platform has set aside holds the plain one. The migration then missed it.
  c_key constant name := (
    select min(k.conname)
    from pg_catalog.pg_constraint k
    where k.conrelid = 'mdm.aa_import_row'::regclass
      and k.conname ~ '^aa_import_row_entity_id_fkey[0-9]*$');
begin
  if c_key is null then
    return;
  end if;
  call pg_temp.act_as('mdm_owner');
  set local lock_timeout = '10s';
  call pg_temp.run_with_retries(format($retry$call pg_temp.if_stand_in('mdm.aa_import_row', $drop$
    do $lock$
    begin
      -- Queuing behind an index build would only hold up the platform. Autovacuum has no user, and gives way.
      if exists (
        select
        from pg_catalog.pg_locks l
        join pg_catalog.pg_stat_activity a on a.pid = l.pid and a.datid = l.database
        where l.relation = 'mdm.ddm_entity'::regclass and l.mode = 'ShareUpdateExclusiveLock' and l.granted
          and a.datname = current_database() and a.usesysid is not null and a.pid <> pg_backend_pid())
      then
        raise exception using errcode = 'object_in_use', message = 'mdm.ddm_entity is busy', hint = 'Try again later.';
      end if;
      -- The ALTER locks aa_import_row and then ddm_entity, and either may be busy. So the attempts vary. None lets
      -- another transaction become the victim of a deadlock, which it would look for after waiting one second.
      if random() < 0.5 then
        -- Both waits together take half of that second, because a busy server adds delays of its own.
        set local lock_timeout = '250ms';
      elsif has_table_privilege('mdm.ddm_entity', 'update') then
        call pg_temp.lock_table('mdm.ddm_entity');
      else
        -- Only the ALTER can queue for a platform's own table. It is the first to wait, and so the first to give up.
        lock table mdm.aa_import_row;
        set local lock_timeout = '1500ms';
      end if;
    end
    $lock$;
    alter table mdm.aa_import_row drop constraint %I;
  $drop$);$retry$, c_key));
  perform set_config('lock_timeout', c_timeout, true);
  call pg_temp.act_as(c_role);
exception
  when lock_not_available or object_in_use then
    raise warning 'mdm.ddm_entity or mdm.aa_import_row is busy, so imports still lock unchanged entities'
      using hint = 'Migrate again when the index builds and long transactions on these tables have ended.';
end
$$;
