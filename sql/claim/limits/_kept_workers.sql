-- Keeps a worker free for a member of a shared limit (one of the kinds that share it), so that the worker can take a
-- job when that member's turn comes. _member_turns.sql has the queue in which members wait for their turns. Start
-- reading at _try_keep_worker, the last function. Writes aa_job_member_turn.
--
-- A claim that gets no slot for a member fills its batch with jobs of other kinds. If those jobs are slow, the worker
-- is still busy ("away") when the limit's next slot becomes free, and the slot goes to a member that only other workers
-- serve. That could repeat for ever. So when the worker comes back and again gets no slot, its claims return one job
-- fewer than it asks for. They do so for as long as the worker was away, but for at most five seconds at a time.
--
-- Only one worker at a time is kept free for a member, and for no longer than the member has just gone without a kept
-- worker. So a member costs the other kinds at most half of one worker's time, however many workers there are. In
-- return, the limit does not leave a slot unused to wait for a busy worker.
--
-- This applies both to the limit as a whole and to each tenant's share of it. It applies only to a caller that keeps
-- polling, because any other caller may take an empty claim as the end of its work. The limit waits for such a caller
-- as long as for an idle worker, even if it has taken a job of another kind.
--
-- Rejected: reserving a slot until the worker is back, which leaves the limit's capacity unused. Also rejected: keeping
-- the worker free until the member has no more jobs, because a backlog under a low rate would then stop all the
-- worker's other kinds.

-- Returns those of a claim's kinds that share a limit with some kind that the claim does not serve; NULL = none.
create or replace function mdm._members_of_partly_served_limits(p_kinds mdm.aa_job_kind[], p_served_kinds text[])
returns mdm.aa_job_kind[]
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select array_agg(k)
    from unnest(p_kinds) k
    where k.shared_limit = any (array(
      select s.name
      from (select distinct m.shared_limit from unnest(p_kinds) m where m.shared_limit is not null offset 0) s (name)
      where not mdm._members_of(s.name) <@ p_served_kinds)));
end
$$;

-- Returns the name of the session setting that records since when the session's workers have all been busy with jobs
-- outside a shared limit.
-- If the session's last claim filled its batch without any job of this shared limit, the setting has the time of that
-- claim, in seconds since 1970. Otherwise it is Infinity, which means that the worker is not away. A session without
-- the setting counts as having been away for a long time. Inlined.
create or replace function mdm._away_setting(p_shared_limit text)
returns text
language sql
immutable
parallel safe
as $$
  select 'mdm.away_' || md5(p_shared_limit);
$$;

-- Records in the session, for the shared limit of each of p_members, whether the claim has filled its batch with only
-- jobs outside that limit, and if so when.
-- Runs at the end of a claim. _away_setting describes the values.
create or replace function mdm._remember_absence(p_members mdm.aa_job_kind[], p_ids bigint[], p_is_full boolean)
returns void
language plpgsql
as $$
begin
  perform set_config(mdm._away_setting(s.name),
    case
      when p_is_full and mdm._count_jobs_of(p_ids, s.job_kinds) = 0 then date_part('epoch', clock_timestamp())::text
      else 'Infinity'
    end, false)
  from (select m.shared_limit, array_agg(m.job_kind) from unnest(p_members) m group by 1) s (name, job_kinds);
end
$$;

-- Returns whether it is worthwhile to keep a worker free until p_until for p_member, a kind in a shared limit.
-- Both of these conditions must hold:
--   - The limit could let a job start by p_until: its size is not zero, and it has a token by then if it needs one.
--   - Another member competes for the slot. That is a member which this claim does not serve, which is not paused, and
--     which has a running job or is waiting for the limit. Without such a member, the slot will still be free when the
--     worker comes back.
--
-- p_scope is 'kind' for the limit as a whole, or 'tenant' for the share of p_tenant_id.
create or replace function mdm._is_turn_worth_waiting_for(
  p_member mdm.aa_job_kind,
  p_scope text,
  p_tenant_id uuid,
  p_served_kinds text[],
  p_until timestamptz)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_limit constant mdm._limit := (
    select l from mdm._limits_of_kinds(array[p_member.job_kind]) l where l.name = p_member.shared_limit);
  c_size constant int := case p_scope
    when 'kind' then c_limit.max_running
    else mdm._max_running_of_tenant(c_limit, p_tenant_id)
  end;
  v_bucket record := mdm._bucket(c_limit, p_scope, p_tenant_id);
begin
  if c_size = 0 or (v_bucket.o_available = 0 and (v_bucket.o_ready_at <= p_until) is not true) then
    return false;
  end if;
  return exists (
    select
    from mdm.aa_job_kind r
    where r.job_kind = any (c_limit.job_kinds)
      and case
        when r.job_kind = any (p_served_kinds) or mdm._is_paused(r, c_now) then false
        when exists (
          select from mdm._running_jobs(r.job_kind) j
          where p_scope = 'kind' or j.tenant_id is not distinct from p_tenant_id) then true
        when p_scope = 'kind' then exists (select from mdm._turn_of_member(r.job_kind) t where t.expires_at > c_now)
        else exists (select from mdm._first_waiting_jobs(p_tenant_id, array[r.job_kind]))
      end);
end
$$;

-- Updates a member's entry in the queue of its shared limit when the worker is about to be busy with other jobs, and
-- returns the entry.
-- Call this when the batch is full, but has no job of the member's shared limit. If the worker has been away and the
-- member's turn is worth waiting for, the entry begins to keep the worker free. Otherwise an entry that this claim has
-- queued is set to expire in a moment, so that the limit does not wait for a busy worker. The entry is left as it is if
-- it is already keeping this worker free.
--
-- A worker is kept free only if this claim has tried and failed to get a slot for the member. That shows in one of two
-- ways, which are the two branches of the union:
--   - The whole limit had no slot, so the claim has entered the member in the limit's queue since p_now.
--   - A tenant's share of the limit had no slot, so the claim has parked (set aside) a job of the member.
create or replace function mdm._renew_busy_member(
  p_worker_id text,
  p_member mdm.aa_job_kind,
  p_served_kinds text[],
  p_parked_ids bigint[],
  p_now timestamptz)
returns mdm.aa_job_member_turn
language plpgsql
as $$
declare
  c_moment constant interval := interval '0.1 seconds';  -- a worker that is back this soon has missed no turn
  c_longest constant interval := interval '5 seconds';
  c_away_since constant timestamptz := to_timestamp(
    nullif(current_setting(mdm._away_setting(p_member.shared_limit), true), '')::float8);
  v_turn mdm.aa_job_member_turn := (select t from mdm._turn_of_member(p_member.job_kind) t);
  c_is_queued constant boolean := (v_turn.asked_at >= p_now and v_turn.expires_at > v_turn.asked_at) is true;
  -- Ignore a time that is more than c_longest ahead, which means that the clock was set back.
  c_kept_until constant timestamptz := case
    when v_turn.worker_kept_until <= clock_timestamp() + c_longest then v_turn.worker_kept_until
  end;
  c_away constant interval := p_now - least(greatest(c_away_since, c_kept_until, p_now - c_longest), p_now);
  v_priority bigint;
begin
  v_turn.worker_kept_until := c_kept_until;
  if c_away > c_moment then
    select v_turn.priority
    into v_priority
    where c_is_queued
      and mdm._is_turn_worth_waiting_for(p_member, 'kind', null, p_served_kinds, p_now + c_away)
    union all
    select (select min(j.priority) from mdm.aa_job j where j.id = any (q.ids))
    from mdm._free_slots_of_queues(array(
      select j.id
      from mdm.aa_job j
      where j.id = any (p_parked_ids)
        and (j.job_kind = p_member.job_kind and mdm._limit_scope(j.limited_by) = 'tenant') is true)) q
    where q.shared_free = q.free
      and mdm._is_turn_worth_waiting_for(p_member, 'tenant', q.tenant_id, p_served_kinds, p_now + c_away)
    limit 1;
  end if;

  if v_priority is not null then
    v_turn.job_kind := p_member.job_kind;
    v_turn.priority := v_priority;
    v_turn.worker_kept_until := p_now + c_away;
    v_turn.kept_worker_id := p_worker_id;
    perform mdm._replace_member_turn(v_turn);
  elsif c_is_queued and (v_turn.kept_worker_id = p_worker_id and c_kept_until > p_now) is not true then
    v_turn.expires_at := clock_timestamp() + c_moment;
    perform mdm._replace_member_turn(v_turn);
  end if;
  return v_turn;
end
$$;

-- Returns whether the full batch p_ids must be one job smaller, to keep a worker free for one of p_members. Also
-- updates the members' entries in the queues of their shared limits.
-- The worker is not kept free in these cases:
--   - Every job in the batch is more urgent than the member's job, so a more urgent job would have to be left out.
--   - The member has no job left that waits for the limit.
--   - The batch has a job of the same shared limit. When that job ends, its worker and a slot become free together.
create or replace function mdm._try_keep_worker(
  p_worker_id text,
  p_members mdm.aa_job_kind[],
  p_served_kinds text[],
  p_lanes mdm._claim_lane[],
  p_ids bigint[],
  p_parked_ids bigint[],
  p_now timestamptz)
returns boolean
language plpgsql
as $$
declare
  v_member mdm.aa_job_kind;
  v_turn mdm.aa_job_member_turn;
  v_is_kept boolean := false;
begin
  foreach v_member in array p_members loop
    continue when mdm._count_jobs_of(p_ids, mdm._members_of(v_member.shared_limit)) > 0;
    v_turn := mdm._renew_busy_member(p_worker_id, v_member, p_served_kinds, p_parked_ids, p_now);
    if v_turn.kept_worker_id = p_worker_id and v_turn.worker_kept_until > p_now and not v_is_kept then
      v_is_kept := (select max(j.priority) from mdm.aa_job j where j.id = any (p_ids)) >= v_turn.priority
        and (exists (select from unnest(p_lanes) l where l.job_kind = v_member.job_kind and mdm._needs_room(l))
          or exists (select from mdm._parked_jobs(v_member.job_kind)));
    end if;
  end loop;
  return v_is_kept;
end
$$;
