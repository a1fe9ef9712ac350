-- Finding the registered runners, and notifying them.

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

-- Wakes the runners. A session that sets mdm.notify to off does without: PostgreSQL cannot prepare a transaction that has notified
-- (two-phase commit), and nothing tells before the PREPARE that there will be one. Runners also look for jobs by themselves.
create or replace function mdm._notify(p_payload text)
returns void
language plpgsql
as $$
begin
  if coalesce(current_setting('mdm.notify', true), '') <> 'off' then
    perform pg_notify('mdm_jobs', p_payload);
  end if;
end
$$;

comment on function mdm._notify(text) is 'Notifies the runners on channel mdm_jobs, unless the setting mdm.notify is off. Private.';

-- Tells idle runners that a job of this kind can be claimed.
create or replace function mdm._notify_runners(p_job_kind text)
returns void
language plpgsql
as $$
begin
  perform mdm._notify(p_job_kind)
  where exists (
    select
    from mdm.aa_job_runner r
    where r.hungry
      and r.expires_at > clock_timestamp()
      and p_job_kind = any (r.kinds));
end
$$;

comment on function mdm._notify_runners(text) is 'Notifies on channel mdm_jobs when a runner for the kind waits for work. Private.';
