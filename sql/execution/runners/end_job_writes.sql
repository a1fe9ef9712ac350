-- A worker calls this between two jobs that share a transaction. It does for the first job what a commit would do: it
-- runs the deferred checks, and it also resets the job's role and settings. The procedure runs with its caller's
-- privileges. It has no SET clause, because that would hide the job's settings from the job's deferred triggers.
create or replace procedure mdm.end_job_writes()
language plpgsql
as $$
declare
  -- The worker sets this for the whole transaction, so that a statement stops when the worker dies. It must therefore
  -- survive RESET ALL.
  v_client_check text := pg_catalog.current_setting('client_connection_check_interval');
begin
  set constraints all immediate;
  reset session authorization;
  reset role;
  reset all;
  discard temp;
  set constraints all deferred;
  v_client_check := pg_catalog.set_config('client_connection_check_interval', v_client_check, true);
end
$$;

comment on procedure mdm.end_job_writes() is
  'Separates the writes of two jobs that share a transaction. Runs the deferred checks of the first under its own '
  'role and settings, then resets both and drops temporary tables. Afterwards all deferrable constraints are '
  'deferred. See finish_jobs_atomically.';
