-- A login that could not restore the event triggers of a copy has left their function. It comes back with them.
do $$
begin
  if current_setting('mdm.adopting') <> ''
    and to_regproc('mdm._refuse_other_ddl') not in (select e.evtfoid from pg_catalog.pg_event_trigger e)
    and to_regproc('mdm._refuse_other_ddl') is not null
  then
    drop function mdm._refuse_other_ddl();
  end if;
end
$$;
