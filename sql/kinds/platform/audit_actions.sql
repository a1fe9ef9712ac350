-- Adds the audit actions that the built-in kinds can do without, if they are missing and the installer may alter the
-- enum. This is no migration, so that a later run adds them once it may. Nothing uses them before the commit: see
-- common/_audit.sql.
do $$
declare
  v_label text;
begin
  for v_label in
    select l.label
    from unnest(array['attachment_scanned', 'email_suppressed']) l (label)
    join pg_catalog.pg_type t on t.oid = 'mdm.audit_action'::regtype
    where pg_has_role(t.typowner, 'usage')
      and not exists (select from pg_catalog.pg_enum e where e.enumtypid = t.oid and e.enumlabel = l.label)
    order by l.label
  loop
    execute format('alter type mdm.audit_action add value if not exists %L', v_label);
  end loop;
end
$$;
