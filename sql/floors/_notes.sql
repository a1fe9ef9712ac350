-- Writes notes. A note is a row that adds a time range to a line's floors. It is needed when a job is written with a
-- time before the mark, as when it is enqueued with a past time or woken after being parked, because the floors may
-- exclude that time. The note commits with the job, so any snapshot that sees the job also sees the note. A later
-- survey merges the note into the stored floors, and deletes it. Writes aa_job_floor_note.

-- Returns the eighth of a second that contains p_at, as a range.
-- Rounding lets jobs with nearly the same time share one range, and so one index probe. All times before 2000,
-- including -infinity, share a single range.
create or replace function mdm._range_around(p_at timestamptz)
returns tstzrange
language sql
stable
parallel safe
as $$
  select case
    when p_at < timestamptz '2000-01-01 00:00+00' then tstzrange('-infinity', '2000-01-01 00:00+00')
    else tstzrange(
      date_bin('0.125 seconds', p_at, '2000-01-01 00:00+00'),
      date_bin('0.125 seconds', p_at, '2000-01-01 00:00+00') + interval '0.125 seconds')
  end;
$$;

-- Returns the mark: the time that the last survey announced, even if that survey has not committed. NULL before the
-- first survey.
-- The mark is kept in a sequence, as milliseconds since 1970, because every transaction sees a sequence's new value at
-- once, whatever its snapshot. The WHEN conditions of the triggers on aa_job repeat this expression.
create or replace function mdm._current_mark()
returns timestamptz
language sql
as $$
  select to_timestamp(pg_sequence_last_value('mdm.aa_job_mark') / float8 '1000');
$$;

-- Writes a note for each line whose floors could hide a pending, running or dead job.
-- Those lines are the job's kind, unless the job is dead; its tenant, if the job is pending; and its lock key, if
-- p_is_new_to_key. A lock key's floors cover parked and ready jobs alike, so a job that is only woken needs no note
-- there.
--
-- The jobs that one transaction wakes or inserts often fall into the same range. So the transaction remembers its last
-- note for a kind and for a tenant in two settings, and does not write the same note again.
create or replace function mdm._note_job(p_job mdm.aa_job, p_is_new_to_key boolean)
returns void
language plpgsql
as $$
declare
  c_mark constant timestamptz := mdm._current_mark();
  c_priority constant int := case when p_job.status <> 'running' then p_job.priority end;
  c_at constant timestamptz := coalesce(p_job.claimed_at, least(p_job.due_at, p_job.available_at));
  -- Cover both due_at and available_at, which differ in a postponed suspect, or if an earlier release woke the job.
  c_times constant tstzrange := range_merge(mdm._range_around(least(c_at, c_mark)), mdm._range_around(least(
    coalesce(p_job.claimed_at, nullif(p_job.available_at, mdm._parked()), c_at), c_mark)));
  c_summary constant text := concat_ws(' ', p_job.job_kind, c_priority, c_times, c_mark);
  c_tenant_summary constant text := concat_ws(' ', c_summary, p_job.tenant_id);
  v_lines text[];
begin
  if c_mark is null then
    return;
  end if;
  if p_job.completed_at is null and c_summary is distinct from current_setting('mdm.last_note', true) then
    v_lines := array[mdm._kind_limit(p_job.job_kind)];
    perform set_config('mdm.last_note', c_summary, true);
  end if;
  if p_job.status = 'pending' and c_tenant_summary is distinct from current_setting('mdm.last_tenant_note', true) then
    v_lines := v_lines || mdm._tenant_limit(p_job.tenant_id, p_job.job_kind);
    perform set_config('mdm.last_tenant_note', c_tenant_summary, true);
  end if;
  if p_is_new_to_key and p_job.lock_key is not null then
    v_lines := v_lines || mdm._key_limit(p_job.tenant_id, p_job.lock_key);
  end if;
  insert into mdm.aa_job_floor_note (line, mark, job_kind, priority, times, job_id)
  select l.line, c_mark, p_job.job_kind, c_priority, c_times, p_job.id
  from unnest(v_lines) l (line);
end
$$;

-- Returns the name of the line under which _note_activity writes its notes. That line has no floor.
create or replace function mdm._activity_line()
returns text
language sql
immutable
parallel safe
as $$
  select 'activity';
$$;

-- Tells the next survey that the given jobs have moved on without a completion or a failed attempt.
-- Surveys recognize busy lines by their completed jobs and failed attempts. A job that is released, starts to wait,
-- expires or is cancelled leaves dead entries too, but no such trace. So the job gets a note that widens no floor, and
-- only shows that its lines are busy. A sample of a large batch is enough. Only surveys delete notes, so until the
-- first survey, no more are written once there are enough to make a survey due.
create or replace function mdm._note_activity(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_sample constant int := 64;
  c_mark constant timestamptz := coalesce(mdm._current_mark(), '-infinity');
  c_now constant timestamptz := clock_timestamp();
begin
  insert into mdm.aa_job_floor_note (line, mark, job_kind, times, job_id)
  select mdm._activity_line(), c_mark, j.job_kind, tstzrange(c_now, c_now, '[]'), j.id
  from mdm.aa_job j
  where j.id = any (p_job_ids[:c_sample])
    and (c_mark > '-infinity'
      or not exists (select from mdm.aa_job_floor_note n where n.mark = c_mark offset c_sample));
end
$$;
