-- Returning running jobs to the queue without using an attempt.

-- A delay that a caller asked for, within 0 and the cap of the kind (D8). NULL stays NULL: greatest() would make it 0.
create or replace function mdm._clamp_delay(p_delay interval, p_max_delay interval)
returns interval
language sql
immutable
parallel safe
as $$
  select case
    -- in seconds: a calendar day of the caller is not always 24 hours (D7)
    when p_delay is not null then make_interval(secs => extract(epoch from least(greatest(p_delay, interval '0'), p_max_delay)))
  end;
$$;

comment on function mdm._clamp_delay(interval, interval) is 'p_delay within 0 .. p_max_delay, NULL when it is NULL. Private.';

-- Puts locked running jobs back to pending (D4), or ends those that a newer job of their key supersedes (D6). The ids are sorted, and each
-- row finds its delay by its place among them: a join with the list gets a plan that was good for the table as it was.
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
      releases = least(j.releases, 2147483646) + 1,
      available_at = coalesce(
        v_now + mdm._clamp_delay(p_retry_afters[width_bucket(j.id, p_job_ids)], (
          select k.max_delay
          from mdm.aa_job_kind k
          where k.job_kind = j.job_kind)),
        j.due_at,
        j.available_at),
      due_at = null,
      last_error = coalesce(mdm.cut_bytes('released: ' || p_reason, 8192), j.last_error),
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
    perform mdm._wake_waiting(v_retired || v_limited, true);
  end if;
end
$$;

comment on function mdm._release_locked(bigint[], interval[], text) is
  'Puts locked running jobs back, attempt and place given back; the ids are in ascending order, with a delay for each. Private.';
