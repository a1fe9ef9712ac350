-- Between two jobs that share a transaction, does what a commit would do for the first: runs its deferred checks while
-- its role and settings still apply, and then resets the session. It runs with the caller's rights, and has no SET
-- clause, which would hide the job's settings from those checks. p_restore sets again what the next job expects.
create or replace procedure mdm._end_writes(p_restore text)
language plpgsql
as $$
begin
  set constraints all immediate;
  reset session authorization;
  reset role;
  reset all;
  discard temp;
  execute p_restore;
end
$$;

comment on procedure mdm._end_writes(text) is
  'Runs deferred checks and resets the session between two jobs of a shared commit. Private.';
