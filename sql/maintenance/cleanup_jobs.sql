-- Runs maintenance in short transactions, within a time budget. Runners, pg_cron and operators call it. A procedure
-- that commits can have neither SECURITY DEFINER nor a SET clause, so every name and operator is schema-qualified.
create or replace procedure mdm.cleanup_jobs(p_budget interval default '60 seconds')
language plpgsql
as $$
declare
  v_until pg_catalog.timestamptz := pg_catalog.clock_timestamp()
    operator(pg_catalog.+) coalesce(p_budget, '60 seconds'::pg_catalog.interval);
  v_began pg_catalog.timestamptz;
  v_more boolean;
begin
  loop
    v_began := pg_catalog.clock_timestamp();
    -- Maintenance need not wait for the disk: whatever a crash undoes is done again.
    set local synchronous_commit = off;
    v_more := mdm.cleanup_step();
    commit;
    exit when not v_more or pg_catalog.clock_timestamp() operator(pg_catalog.>=) v_until;
    -- Pause as long as the step took, up to a second, so that a long purge leaves capacity for jobs.
    perform pg_catalog.pg_sleep_for(least(
      pg_catalog.clock_timestamp() operator(pg_catalog.-) v_began, '1 second'::pg_catalog.interval));
  end loop;
end
$$;

comment on procedure mdm.cleanup_jobs(interval) is
  'Runs all maintenance, including due schedules and finished batches, until nothing is left or p_budget is used up. '
  'It commits after each mdm.cleanup_step and then pauses briefly, so call it outside a transaction. If another '
  'session is doing maintenance, it returns at once.';
