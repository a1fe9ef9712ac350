-- Warns of a suppression list that holds capitals. It reads the list, so it runs after the upgrade has freed its locks.
do $$
declare
  v_found record;
begin
  select c.* into v_found from mdm.check_suppression_list() c;
  if found then
    raise warning '%', v_found.finding
      using hint = coalesce(v_found.remedy, 'Check yourself that they are in lower case.');
  end if;
exception
  -- A platform's view can fail in any way, which is no reason to fail the installation.
  when others then
    raise warning 'mdm.aa_email_suppression was not checked for capitals: %', sqlerrm
      using hint = 'Mail fails while the list cannot be read. `jobrunner doctor` checks it again.';
end
$$;
