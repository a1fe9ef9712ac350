-- Tells operators when the jobs of a silent runner will return. The rules are those of recover_stale_jobs, and are in
-- execution/runners/_gone_runners.sql.

-- Returns when each of these running jobs becomes stale, and from when it can be recovered early (NULL = not at all).
-- With needs_witness, that also takes another runner.
create or replace function mdm._recovery_times(p_job_ids bigint[])
returns table (job_id bigint, stale_at timestamptz, early_at timestamptz, needs_witness boolean)
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  return query
    with disconnected as materialized (select d.* from mdm._disconnected_runners() d)
    select j.id, s.seen_at + k.stale_ttl,
      case
        when d.runner_id is null then null
        when mdm._may_recover_early(j, k, p_has_stopped => false)
          then greatest(s.seen_at + mdm._gone_after(), d.gone_at)
        when d.stopped_at is not null and mdm._may_recover_early(j, k, p_has_stopped => true)
          then greatest(s.seen_at + mdm._gone_after(), d.gone_at, d.stopped_at)
      end,
      d.needs_witness
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    cross join lateral (select coalesce(j.heartbeat_at, j.claimed_at)) s (seen_at)
    left join disconnected d on d.runner_id = j.claimed_by
    where j.id = any (p_job_ids);
end
$$;

-- Says how soon the last of these jobs returns if its runner stays silent, as in "within about 14 min".
create or replace function mdm._describe_recovery(p_job_ids bigint[])
returns text
language plpgsql
as $$
declare
  c_between_recoveries constant interval := interval '1 minute';  -- as runners call recover_stale_jobs
  c_now constant timestamptz := clock_timestamp();
begin
  return (
    select concat('within about ',
      mdm._spoken(greatest(least(t.stale_at, t.early_at), c_now) + c_between_recoveries - c_now),
      case when t.needs_witness and t.early_at < t.stale_at then ' once another runner is up' end)
    from mdm._recovery_times(p_job_ids) t
    order by least(t.stale_at, t.early_at) desc
    limit 1);
end
$$;

-- Says how soon these jobs of silent runners return or, without an attempt left, die. p_verb is "return" or "returns".
create or replace function mdm._describe_return(p_verb text, p_job_ids bigint[])
returns text
language plpgsql
as $$
declare
  c_dying_ids constant bigint[] := mdm._jobs_dying_in_recovery(array(
    with claimed as materialized (
      select j.id, j.claimed_by from mdm._kinds_with_claims() k cross join lateral mdm._claimed_jobs(k.job_kind) j)
    select c.id
    from claimed c
    where c.claimed_by in (select o.claimed_by from claimed o where o.id = any (p_job_ids))));
begin
  return case coalesce(cardinality(mdm._array_except(p_job_ids, c_dying_ids)), 0)
    when cardinality(p_job_ids) then p_verb
    when 0 then 'will move to the dead letter queue, with no attempt left,'
    else format('%s or, with no attempt left, move to the dead letter queue', p_verb)
  end || ' ' || mdm._describe_recovery(p_job_ids);
end
$$;

-- Says what is wrong with the runner of a running job. NULL = nothing.
-- A runner counts as vanished only after a minute or more, but the end of its sessions shows at once.
create or replace function mdm._describe_runner_trouble(p_job mdm.aa_job)
returns text
language plpgsql
as $$
declare
  v_loss text;
begin
  if exists (select from mdm._vanished_runners() r where r.runner_id = p_job.claimed_by) then
    v_loss := 'has vanished';
  elsif exists (
    select
    from mdm._alive_runners() r
    where r.runner_id = p_job.claimed_by
      and mdm._refused_since(r.runner_id) is not null)
  then
    return 'that runner lacks connections';
  elsif exists (select from mdm._disconnected_runners() r where r.runner_id = p_job.claimed_by) then
    v_loss := 'is disconnected';
  else
    return null;
  end if;
  return format('that runner %s, and the job %s', v_loss, mdm._describe_return('returns', array[p_job.id]));
end
$$;
