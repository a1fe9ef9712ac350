-- Whether a claim may take jobs of a kind with max_running: it is left out when so many run.
create or replace function mdm._has_room(p_job_kind text, p_max_running int)
returns boolean
language plpgsql
as $$
begin
  if mdm._lock_limits(array[mdm._lock_no('kind ' || p_job_kind)], false) <> '{}' then
    return false;
  end if;
  -- a statement of its own, which sees what was claimed before the lock was free
  return p_max_running > (select count(*) from mdm._running_jobs(p_job_kind));
end
$$;

comment on function mdm._has_room(text, int) is 'Whether fewer than p_max_running jobs of the kind run, and nobody else claims some now. Private.';
