-- Tells a backlog that waits for its rate from one that lacks workers.
create or replace function mdm.job_rates()
returns table (job_kind text, kind_limited boolean, tenants_limited boolean)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
  select mdm.require_isolation();
  select k.job_kind, bool_or(mdm._is_rate_reached(l, 'kind', null)),
    -- The timer of a shared limit counts only if the tenant has jobs of this kind.
    bool_or(exists (
      select
      from mdm._first_timers(l.name, null, mdm._timers_since(), 'infinity', null) t
      where mdm._is_timer_awaited(t.bucket, array[k.job_kind])))
  from mdm.aa_job_kind k
  cross join lateral mdm._limits_of_kinds(array[k.job_kind]) l
  where mdm._may_need_tokens(k)
  group by k.job_kind
  order by k.job_kind;
$$;

comment on function mdm.job_rates() is
  'Returns a row for each kind with a rate, a shared limit or a recent cool-down: whether the max_rate of the kind or '
  'its shared limit is in full use, and whether any tenant or lock key has jobs that wait for its own rate. A '
  'cool-down counts as a rate in full use.';
