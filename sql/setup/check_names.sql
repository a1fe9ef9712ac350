-- The names aa_job and aa_job_* are reserved. Refuse a platform that uses one for a table of its own.
do $$
declare
  v_taken text;
begin
  select string_agg(format('%s of %s', c.oid::regclass, c.relowner::regrole), ', ' order by c.relname)
  into v_taken
  from pg_catalog.pg_class c
  where c.relnamespace = to_regnamespace('mdm')
    and c.relname ~ '^aa_job(_|$)'
    and c.relkind in ('r', 'p', 'v', 'm', 'f')
    and pg_get_userbyid(c.relowner) <> pg_temp.role_for('mdm_owner');
  if v_taken is not null then
    raise exception 'schema mdm has tables with names reserved for mdm jobs: %', v_taken
      using errcode = 'duplicate_table',
        hint = 'Rename them. If they come from a dump of mdm jobs before 0.5.0, restore it without --no-owner.';
  end if;
end
$$;
