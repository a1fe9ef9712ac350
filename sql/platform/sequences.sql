-- Lets our inserts fill the serial columns of a platform's tables. obstacles/privileges.sql has reported the sequences
-- on which the installer may not grant that.
do $$
declare
  c_owner constant name := pg_temp.role_for('mdm_owner');
  v_sequence regclass;
begin
  for v_sequence in
    select distinct c.oid
    from jsonb_array_elements(current_setting('mdm.platform')::jsonb) e
    cross join lateral jsonb_array_elements_text(e -> 'sequences') s (oid)
    join pg_catalog.pg_class c on c.oid = s.oid::oid
    where not has_sequence_privilege(c_owner, s.oid::oid, 'usage, update')
      and has_sequence_privilege(s.oid::oid, 'usage with grant option')
      and has_schema_privilege(c.relnamespace, 'usage')
  loop
    execute format('grant usage on sequence %s to %I', v_sequence, c_owner);
  end loop;
end
$$;
