-- Forces row-level security before an upgrade loads the functions that follow the tenant of a session. They refuse such
-- a session until it is forced. A new installation starts out forced, and row_security.sql sees to a copy, whose
-- functions must not be called.
do $$
begin
  if current_setting('mdm.tenant_setting') <> ''
    and current_setting('mdm.adopting') = ''
    and to_regprocedure('mdm.force_row_security()') is not null
  then
    perform mdm.force_row_security();
  end if;
end
$$;
