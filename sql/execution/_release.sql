-- Returning running jobs to the queue without using an attempt.

-- Limits a requested delay to the range from 0 to the kind's maximum. The CASE keeps NULL, which GREATEST would turn
-- into 0.
create or replace function mdm._clamp_delay(p_delay interval, p_max_delay interval)
returns interval
language sql
immutable
parallel safe
as $$
  select case
    -- Converted to seconds, because a day in the caller's time zone is not always 24 hours.
    when p_delay is not null
      then make_interval(secs => extract(epoch from least(greatest(p_delay, interval '0'), p_max_delay)))
  end;
$$;

comment on function mdm._clamp_delay(interval, interval) is
  'Returns p_delay limited to between 0 and p_max_delay, or NULL for NULL. Private.';

-- Makes locked running jobs pending and refunds their attempt, unless a newer job with the same key supersedes them.
-- The ids must be sorted: width_bucket finds each job's delay by binary search. A join could reuse a plan cached for a
-- much smaller table.
create or replace function mdm._release_locked(p_job_ids bigint[], p_retry_afters interval[], p_reason text)
returns void
language plpgsql
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_retired bigint[] := array(select r.id from mdm._retire_superseded(p_job_ids, null) r (id));
  v_limited bigint[];
begin
  with released as (
    update mdm.aa_job j
    set status = 'pending',
      attempts = greatest(j.attempts - 1, 0),
      releases = mdm._increment(j.releases),
      available_at = coalesce(
        v_now + mdm._clamp_delay(p_retry_afters[width_bucket(j.id, p_job_ids)], (
          select k.max_delay
          from mdm.aa_job_kind k
          where k.job_kind = j.job_kind)),
        j.due_at,
        j.available_at),
      due_at = null,
      last_error = coalesce(mdm.cut_bytes('released: ' || p_reason, mdm._max_error_bytes()), j.last_error),
      claimed_by = null,
      claimed_at = null,
      heartbeat_at = null
    where j.id = any (p_job_ids)
      and j.id <> all (v_retired)
    returning j.id, j.limited_by)
  select array_agg(r.id)
  into v_limited
  from released r
  where r.limited_by is not null;

  if v_limited is not null or v_retired <> '{}' then
    perform mdm._wake_next(v_retired || v_limited);
  end if;
end
$$;

comment on function mdm._release_locked(bigint[], interval[], text) is
  'Releases locked running jobs. The ids are ascending, with one delay each; with a NULL delay the job keeps its '
  'place. Private.';
