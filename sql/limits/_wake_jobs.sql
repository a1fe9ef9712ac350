-- Wakes the jobs that wait for a lock key or a limit which is free. Ends of runs do so themselves: the cleanup looks for what they have missed, and
-- whoever changes a limit for what it lets run.
create or replace function mdm._wake_jobs()
returns int
language plpgsql
as $$
declare
  v_ids bigint[];
begin
  perform mdm._drop_holds(null, null);
  v_ids := array(select mdm._asleep_in_vain());
  if v_ids <> '{}' then
    perform mdm._wake_waiting(v_ids, false);
  end if;
  return cardinality(v_ids);
end
$$;

comment on function mdm._wake_jobs() is 'Wakes jobs that wait for a lock key or limit which is free; returns for how many of these. Private.';
