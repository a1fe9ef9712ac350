-- Runs the checks that the built-in kinds have added to the inventory, so that there is one report.
do $$
begin
  if current_setting('mdm.with_kinds')::boolean then
    execute current_setting('mdm.checks_of_kinds');
  end if;
end
$$;
