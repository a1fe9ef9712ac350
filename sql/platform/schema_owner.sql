-- Keeps the everyday tools of the schema's owner working. Runs once all of our tables and views have their owners.
do $$
declare
  c_reason constant text := mdm.admit_schema_owner();
begin
  if c_reason is not null then
    raise notice 'the owner of schema mdm cannot dump it or grant on all its tables, because %', c_reason
      using hint = 'See docs/explanation/roles.md#the-schemas-owner.';
  end if;
end
$$;
