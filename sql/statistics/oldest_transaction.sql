-- Finds what holds back vacuum: a snapshot (backend_xmin), or a transaction that has written and is now idle
-- (backend_xid).
--
-- Without pg_read_all_stats, the start of another login's transaction is hidden, but its transaction ID is not. IDs are
-- assigned in order, so a transaction that precedes the completion of a job is at least as old as that completion.
create or replace function mdm.oldest_transaction(p_started_at jsonb default null)
returns table (holder text, age interval, warning text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  c_remedy constant text := 'A long transaction is blocking vacuum. End it if it is not needed';
  c_prepared_remedy constant text := 'A prepared transaction is blocking vacuum. Have its coordinator finish it';
  c_standby_remedy constant text := 'A standby is blocking vacuum. End the long transaction on the standby';
  c_slot_remedy constant text :=
    'An unused replication slot is blocking vacuum. Start its standby, or drop the slot if that will not return';
  v_now timestamptz := clock_timestamp();
  v_long_ago timestamptz := v_now - interval '10 minutes';
  v_sees_names boolean := mdm.bound_tenants() is null;  -- a login or application can be named after its tenant
  v_job record;
begin
  select j.xid_age, j.completed_at
  into v_job
  from mdm.aa_job_kind k
  cross join lateral (
    select pg_catalog.age(d.xmin) as xid_age, d.completed_at
    from mdm.aa_job d
    where d.status = 'done' and d.job_kind = k.job_kind
      and d.completed_at between v_now - interval '24 hours' and v_long_ago  -- the ID of an old row may have wrapped
    order by d.completed_at desc
    limit 1) j
  order by j.completed_at desc
  limit 1;

  return query
    with session as materialized (
      select a.pid, a.datname, a.usename, a.application_name, a.backend_xid, a.backend_xmin,
        coalesce((p_started_at ->> a.pid::text)::timestamptz, a.xact_start) as started_at
      from pg_catalog.pg_stat_activity a),
    candidate as (
      select format(case when s.datname is null then 'standby of pid %s' else 'pid %s' end, s.pid) as holder,
        case when v_sees_names then concat_ws(', ', s.usename, nullif(s.application_name, '')) end as names,
        case when s.datname is null then c_standby_remedy else c_remedy end as remedy,
        s.started_at,
        greatest(pg_catalog.age(s.backend_xid), case
          -- Every new snapshot starts at the oldest running transaction, which is the one to blame.
          when not exists (select from session o where o.backend_xid = s.backend_xmin)
            and not exists (select from pg_catalog.pg_prepared_xacts o where o.transaction = s.backend_xmin)
          then pg_catalog.age(s.backend_xmin)
        end) as xid_age
      from session s
      where coalesce(s.datname = current_database(), s.backend_xmin is not null)  -- a WAL sender has no database
        and s.pid <> pg_backend_pid()
        and s.usename is not null
        and coalesce(s.backend_xid, s.backend_xmin) is not null
        -- These are expected to take long.
        and s.pid not in (select v.pid from pg_catalog.pg_stat_progress_vacuum v)
        and s.pid not in (select i.pid from pg_catalog.pg_stat_progress_create_index i)
      union all
      select format('prepared transaction %s', p.transaction), case when v_sees_names then p.gid end,
        c_prepared_remedy, p.prepared, pg_catalog.age(p.transaction)
      from pg_catalog.pg_prepared_xacts p
      where p.database = current_database()
      union all
      select 'replication slot', case when v_sees_names then r.slot_name::text end,
        case when r.active then c_standby_remedy else c_slot_remedy end, null,
        case
          when not exists (select from session o where o.backend_xid = r.xmin)
            and not exists (select from pg_catalog.pg_prepared_xacts o where o.transaction = r.xmin)
          then pg_catalog.age(r.xmin)
        end
      from pg_catalog.pg_replication_slots r
      where r.xmin is not null)
    select concat(c.holder,
        case when c.started_at is null then ', over ' else ', ' end || date_trunc('second', v_now - t.since)::text,
        ' (' || c.names || ')'),
      v_now - t.since,
      case when t.since <= v_long_ago then c.remedy || ': see docs/operate/alerts.md#transactionblocksvacuum.' end
    from candidate c
    cross join lateral (
      select coalesce(c.started_at, case when c.xid_age >= v_job.xid_age then v_job.completed_at end)) t (since)
    order by t.since, c.xid_age desc nulls last
    limit 1;
end
$$;

comment on function mdm.oldest_transaction(jsonb) is
  'Returns the session, prepared transaction, standby or replication slot that has held back vacuum the longest, with '
  'a warning after ten minutes. p_started_at maps pids to the transaction starts that the caller can see. Otherwise '
  'age is a lower bound inferred from finished jobs, or NULL.';
