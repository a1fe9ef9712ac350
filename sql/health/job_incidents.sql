-- The incidents that need an operator. v_job_health, the gauges and the dashboard all show these rows, so each
-- condition is stated once.
create or replace function mdm.job_incidents()
returns table (
  job_kind text,
  name text,
  tenant_id uuid,
  amount bigint,
  value text,
  warning text,
  summary text,
  since timestamptz,
  job_id bigint,
  cause text,
  is_critical boolean)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
#variable_conflict use_column
begin
  perform mdm.require_isolation();
  return query
    with active as materialized (
      select k as kind, k.job_kind
      from mdm.aa_job_kind k
      where not mdm._is_paused(k, clock_timestamp())),
    crash as materialized (select c.* from mdm._check_crashes() c),
    certain as materialized (
      select c.* from mdm._check_copy() c
      union all
      select c.* from crash c
      union all
      select c.* from mdm._check_vanished_runners() c
      union all
      select c.* from mdm._check_connections() c
      union all
      select c.* from mdm._check_stalled_runners() c
      union all
      select c.*
      from active k
      cross join lateral mdm._check_no_runner(k.kind) c
      -- Right after a crash, the supervisor is starting the next runner.
      where not exists (
        select
        from crash r
        cross join lateral mdm._attempts_of(r.job_id) a
        where a.saved_at > clock_timestamp() - interval '5 seconds')
      union all
      select c.*
      from active k
      cross join lateral mdm._check_cool_downs(k.kind) c
      where mdm._is_member_or_cooled(k.kind)
        and (k.kind).warn_after is not null
      union all
      select c.* from mdm._check_blocked_keys() c
      union all
      select c.* from mdm._check_retrying() c
      union all
      select c.* from mdm._check_schedules() c
      union all
      select c.* from mdm._check_refused_reactions() c
      union all
      select c.* from mdm._check_housekeeping() c
      union all
      select c.* from mdm._check_floors() c
      union all
      select k.job_kind, w.name, w.tenant_id, w.amount, w.value, w.warning,
        format('%s%s: %s', upper(left(w.name, 1)), replace(substr(w.name, 2), '_', ' '), w.value), null, null, null,
        false
      from mdm.aa_job_kind k  -- also paused kinds, because a problem such as an invalid index does harm meanwhile
      cross join lateral (
        select p.oid
        from pg_catalog.pg_proc p
        where p.proname = ('_' || k.job_kind || '_warnings')::name
          and p.proname::text = '_' || k.job_kind || '_warnings'  -- the cast to name truncates
          and p.pronamespace = 'mdm'::regnamespace
          and p.proowner = mdm._owner()
          and p.pronargs = 0
        offset 0) hook
      cross join lateral mdm._call_warning_hook(hook.oid) w)
    select c.* from certain c
    union all
    select w.*
    from mdm._check_long_waits() w
    -- The cause has an incident of its own, which says the same.
    where not exists (
      select
      from certain c
      where c.cause = w.cause
        and coalesce(c.job_kind = w.job_kind, true)
        and (c.job_id is not distinct from w.job_id or w.cause = 'vanished runner'));
end
$$;

comment on function mdm.job_incidents() is
  'Like job_warnings, with what a dashboard needs: a one-line summary, when the incident began if that is known, the '
  'job that is in the way, the cause in a few words, and whether work stands still (is_critical).';
