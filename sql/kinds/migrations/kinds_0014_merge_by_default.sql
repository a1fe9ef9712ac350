-- Imports merge by default. Those that an earlier release has staged without options still replace, so they get a row
-- with the old default first.
call pg_temp.migrate('kinds_0014_merge_by_default', $migration$

call pg_temp.lock_table('mdm.aa_import_state');

do $do$
begin
  if to_regproc('mdm.import_chunk') is not null then
    insert into mdm.aa_import_state (import_id)
    select i.id
    from mdm.aa_import i
    where i.status::text <> 'done'
    on conflict (import_id) do nothing;
  end if;
exception
  when lock_not_available or deadlock_detected then
    raise;
  -- The platform keeps us from its table, so it runs no imports. Its policy may raise any error.
  when others then
    null;
end
$do$;

alter table mdm.aa_import_state alter column is_merge set default true;

$migration$);
