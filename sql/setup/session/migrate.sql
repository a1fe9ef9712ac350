-- Applies a migration once, as mdm_owner, and records its checksum in the same transaction.
create or replace procedure pg_temp.migrate(p_id text, p_statements text)
language plpgsql
as $$
declare
  -- A checkout on Windows may have other line endings.
  c_sha256 constant text := encode(sha256(convert_to(replace(p_statements, chr(13), ''), 'UTF8')), 'hex');
  v_recorded text;
begin
  call pg_temp.act_as('mdm_owner');
  if to_regclass('mdm.aa_schema_migration') is not null then
    v_recorded := (select m.sha256 from mdm.aa_schema_migration m where m.id = p_id);
  end if;
  if v_recorded is null then
    call pg_temp.run_with_retries(p_statements);
    call pg_temp.act_as('mdm_owner');
    insert into mdm.aa_schema_migration (id, sha256) values (p_id, c_sha256);
  elsif v_recorded <> c_sha256 then
    raise exception 'migration % was edited after it was applied', p_id
      using errcode = 'object_not_in_prerequisite_state', hint = 'Restore the file and put the change in a new migration.';
  end if;
  reset role;
end
$$;
