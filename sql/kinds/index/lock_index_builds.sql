-- One index at a time on a table: two concurrent builds wait for each other and deadlock. A lock of the session, since the
-- builds run in autocommit; only tried, since waiting in a statement would hold a snapshot that the build waits for.
create or replace function mdm.lock_index_builds()
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_owner oid := (select c.relowner from pg_catalog.pg_class c where c.oid = 'mdm.ddm_entity'::regclass);
begin
  if not pg_has_role(session_user, v_owner, 'usage') then
    perform mdm._refuse('MJ007', format('%I may not build indexes on mdm.ddm_entity', session_user),
      format('The table belongs to %s.', v_owner::regrole),
      format('Run: grant mdm_indexer to %I; and, if your platform owns the table: grant %s to mdm_indexer;',
        session_user, v_owner::regrole));
  end if;
  -- "mdmi" and the table
  return pg_try_advisory_lock(1835298153, 'mdm.ddm_entity'::regclass::oid::int)
    or mdm.lock_holders('mdm.lock_index_builds', 1835298153, 'mdm.ddm_entity'::regclass::oid::int) = '{}';
end
$$;

comment on function mdm.lock_index_builds() is
  'Takes the session lock for index builds on ddm_entity, or returns false if another session holds it. Call it on the DDL connection, '
  'and disconnect to release it. Errors: MJ007 the login lacks the table owner''s privileges.';
