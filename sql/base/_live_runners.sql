-- The registry of runners for people. A standby knows nothing of an unlogged table: a query that names it gets an error there, so this function does.
create or replace function mdm._live_runners()
returns setof mdm.aa_job_runner
language plpgsql
stable
parallel safe
as $$
begin
  if pg_is_in_recovery() then
    return;
  end if;
  return query select r.* from mdm.aa_job_runner r where r.expires_at > clock_timestamp();
end
$$;

comment on function mdm._live_runners() is 'Returns the runners that reported within the last 90 seconds. Empty on a standby. Private.';
