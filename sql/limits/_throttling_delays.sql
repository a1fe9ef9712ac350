-- Finds and ends the delays of jobs that a provider has refused repeatedly. execution/_throttling.sql explains and sets
-- them. Writes aa_job and aa_job_refusal.

-- A delay is void if anything else has changed the job's time since, such as run_job_now. Inlined, like the next.
create or replace function mdm._throttling_delays(p_job_kind text, p_now timestamptz)
returns setof mdm.aa_job_refusal
language sql
stable
parallel safe
as $$
  select r.*
  from mdm.aa_job_refusal r
  where r.job_kind = p_job_kind
    and r.delayed_until > p_now
    and (select j.status = 'pending' and j.available_at = r.delayed_until from mdm.aa_job j where j.id = r.job_id);
$$;

comment on function mdm._throttling_delays(text, timestamptz) is
  'The refusals of a kind''s jobs that are waiting out a delay of their own. Private.';

create or replace function mdm._recently_done_jobs(p_limit_name text, p_since timestamptz)
returns table (tenant_id uuid, lock_key text, claimed_at timestamptz, is_last_sampled boolean)
language sql
stable
parallel safe
as $$
  select d.*
  from unnest(mdm._members_of(mdm._owner_in_name(p_limit_name))) k (job_kind)
  cross join lateral (
    select j.tenant_id, j.lock_key, j.claimed_at, row_number() over (order by j.completed_at desc) = 1000
    from mdm._all_jobs j
    where j.status = 'done' and j.job_kind = k.job_kind and j.completed_at > p_since
    order by j.completed_at desc
    limit 1000) d;
$$;

comment on function mdm._recently_done_jobs(text, timestamptz) is
  'The jobs of a kind or shared limit that were done after p_since: the latest 1,000 of each member. Private.';

-- A row of aa_job_refusal changes only under its job's lock, so this never waits.
create or replace function mdm._end_throttling_delays(p_throttlings mdm.aa_job_refusal[])
returns int
language plpgsql
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_ids bigint[];
  v_kinds text[];
begin
  select array_agg(r.job_id), array_agg(distinct r.job_kind)
  into v_ids, v_kinds
  from unnest(p_throttlings) r
  cross join lateral (
    select
    from mdm.aa_job j
    where j.id = r.job_id
      and (j.status = 'pending' and j.available_at = r.delayed_until) is true  -- IS TRUE keeps to the primary key
    for no key update skip locked) l;
  if v_ids is null then
    return 0;
  end if;
  update mdm.aa_job j set available_at = c_now where j.id = any (v_ids);
  update mdm.aa_job_refusal r set delayed_until = c_now, stands_aside = false where r.job_id = any (v_ids);
  perform mdm._notify_runners(k.job_kind) from unnest(v_kinds) k (job_kind);
  return cardinality(v_ids);
end
$$;

comment on function mdm._end_throttling_delays(mdm.aa_job_refusal[]) is
  'Makes the jobs of these refusals due now, except locked ones, and returns how many. Private.';

-- The sweep calls this, so that completions pay nothing for it. A job that was claimed before the refusal says nothing
-- about the provider's state since.
create or replace function mdm._end_standing_aside()
returns int
language plpgsql
as $$
declare
  c_most_jobs constant int := 1000;
  c_now constant timestamptz := clock_timestamp();
  v_waiting record;
  v_claims jsonb;  -- the latest claim of a job that is done, for "all", each tenant, and each "<tenant> <key>"
  v_count int := 0;
begin
  for v_waiting in
    with waiting as materialized (select r.* from mdm.aa_job_refusal r where r.stands_aside and r.delayed_until > c_now)
    select w.job_kind, min(w.refused_at) as since
    from waiting w
    group by w.job_kind
  loop
    select jsonb_object_agg(concat_ws(' ', coalesce(t.id::text, 'all'), t.lock_key), t.claimed_at)
    into v_claims
    from (
      select mdm._tenant_or_nil(d.tenant_id), d.lock_key, max(d.claimed_at)
      from mdm.aa_job_kind k
      cross join lateral mdm._recently_done_jobs(mdm._lock_name(k), v_waiting.since) d
      where k.job_kind = v_waiting.job_kind
      group by rollup (1, 2)
      having d.lock_key is not null or grouping(d.lock_key) = 1) t (id, lock_key, claimed_at);
    v_count := v_count + mdm._end_throttling_delays(array(
      select r
      from mdm._throttling_delays(v_waiting.job_kind, c_now) r
      where r.stands_aside
        and r.refused_at < (v_claims ->> concat_ws(' ',
          case when r.per_tenant then mdm._tenant_or_nil(r.tenant_id)::text else 'all' end, r.lock_key))::timestamptz
      limit c_most_jobs - v_count));
  end loop;
  return v_count;
end
$$;

comment on function mdm._end_standing_aside() is
  'Ends the delays of refused jobs that have stood aside, if another job has got through. Returns how many. Private.';

-- A runner with --drain waits for the times that claims report. It should wait for a job that was unlucky twice, but
-- not for hours.
create or replace function mdm._next_throttled_job_due(p_job_kind text, p_tenant_ids uuid[], p_now timestamptz)
returns table (due_at timestamptz)
language sql
stable
parallel safe
as $$
  select r.delayed_until
  from mdm._throttling_delays(p_job_kind, p_now) r
  where r.delayed_until < p_now + interval '2 minutes'
    and (p_tenant_ids is null or r.tenant_id = any (p_tenant_ids))
  order by r.delayed_until
  limit 1;
$$;

comment on function mdm._next_throttled_job_due(text, uuid[], timestamptz) is
  'When the delay of the next refused job of these tenants (NULL = all) ends, if within two minutes. Private.';
