-- Whether a running job was claimed on a former primary, and so gets its attempt back if the run fails.
--
-- A promoted standby remembers that it has received WAL, and the time of the last commit that it replayed. That time
-- and claimed_at both come from the former primary's clock. A server that has only restarted has received nothing, so
-- a job that crashes it is still charged. A job that brings down one primary after another runs out of refunds.
create or replace function mdm._interrupted_by_failover(p_claimed_at timestamptz, p_recoveries int)
returns boolean
language plpgsql
as $$
declare
  c_max_refunds constant int := 5;
begin
  return p_recoveries < c_max_refunds
    and pg_last_wal_receive_lsn() is not null
    and coalesce(p_claimed_at <= pg_last_xact_replay_timestamp(), false);
exception
  when insufficient_privilege or feature_not_supported or object_not_in_prerequisite_state or internal_error then
    -- Hosted servers may withhold these functions, which must not keep a failure from being recorded.
    return false;
end
$$;

comment on function mdm._interrupted_by_failover(timestamptz, int) is
  'Whether a run began before this server was promoted, and its job has been recovered fewer than five times. Private.';
