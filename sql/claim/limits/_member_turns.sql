-- Lets the members of a full shared limit (the kinds that share it) take turns at its slots, when different workers
-- serve them. Without turns, the worker that has just freed a slot would always be the first to ask for it again.
-- Writes aa_job_member_turn.
--
-- When a claim gets no slot or token for a member, it enters that member in the limit's queue. While that member is
-- ahead in the queue, claims for the other members get no slot. Among the members that one claim asks for, the usual
-- order of jobs decides instead of the queue. So those members have their turn together, and then all go to the back.
--
-- An entry in the queue shows that a worker has just asked for the member, so there is no need to look in the registry
-- of runners. The entry expires unless the worker asks again. The other members then stop waiting for this member, but
-- it keeps its position for when its worker comes back.
--
-- While the limit waits for a member, a free slot stays unused. If the member's worker has filled its batch with other
-- jobs, the limit waits only a moment (_kept_workers.sql). It waits longer for a worker that sleeps between its claims.
-- To make up for that, after its turn a member lets the others go first for as long as its worker took to ask again. So
-- a slow worker costs the other members at most half of the time.
--
-- The entries only decide which claim goes first. It is the limit's lock, and the count of running jobs under that
-- lock, that keep the limit from being exceeded. So entries are written without that lock. Like the row of a token
-- bucket, an entry is replaced with a delete and an insert, which never wait for another transaction.

-- Returns a member's entry in the queue of its shared limit: the kind's latest row of aa_job_member_turn, if any.
-- Inlined.
create or replace function mdm._turn_of_member(p_job_kind text)
returns setof mdm.aa_job_member_turn
language sql
stable
parallel safe
as $$
  select t.* from mdm.aa_job_member_turn t where t.job_kind = p_job_kind order by t.id desc limit 1;
$$;

-- Stores a member's entry in the queue of its shared limit, and deletes the previous entry unless that row is locked.
-- p_turn.id names the row to replace. The times in p_turn are NULL if the member has never been in the queue, because
-- it has waited only for a tenant's share of the limit. They then default to the current time, so the entry has already
-- expired and records only the kept worker.
create or replace function mdm._replace_member_turn(p_turn mdm.aa_job_member_turn)
returns void
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  with replaced as (
    delete from mdm.aa_job_member_turn d
    where d.job_kind = p_turn.job_kind
      and d.id = (
        select t.id
        from mdm.aa_job_member_turn t
        where t.job_kind = p_turn.job_kind
          and t.id = p_turn.id
        for update skip locked))
  insert into mdm.aa_job_member_turn (
    job_kind, priority, waits_since, asked_at, expires_at, worker_kept_until, kept_worker_id)
  values (p_turn.job_kind, p_turn.priority, coalesce(p_turn.waits_since, c_now), coalesce(p_turn.asked_at, c_now),
    coalesce(p_turn.expires_at, c_now), p_turn.worker_kept_until, p_turn.kept_worker_id);
end
$$;

-- Enters a member in the queue of its shared limit, or renews its entry. After a turn, moves the member to the back.
-- An entry lasts twice as long as the worker took to ask again, but at least c_shortest and at most c_longest.
--
--   p_had_turn  the claim has got a job of the member's shared limit
--   p_waits     false if the claim has got all the jobs that it wanted, so that the limit need not wait for the member
--   p_priority  the priority of the jobs for which the claim got no slot
create or replace function mdm._store_member_turn(
  p_job_kind text,
  p_had_turn boolean,
  p_waits boolean,
  p_priority bigint default null)
returns void
language plpgsql
as $$
declare
  c_shortest constant interval := interval '1.5 seconds';
  c_longest constant interval := interval '10 seconds';
  c_now constant timestamptz := clock_timestamp();
  v_turn mdm.aa_job_member_turn := (select t from mdm._turn_of_member(p_job_kind) t);
  -- The time since a worker last asked for this member. NULL if that is over c_longest ago, or the clock was set back.
  c_absence constant interval := case
    when v_turn.asked_at between c_now - c_longest and c_now then c_now - v_turn.asked_at
  end;
  c_was_queued constant boolean := (v_turn.asked_at < least(v_turn.expires_at, c_now)) is true;
  c_was_awaited constant boolean := c_absence is not null and v_turn.expires_at > c_now;
begin
  -- After a turn, a member that was not in the queue needs no entry. And no member is entered above READ COMMITTED: a
  -- claim never gets a slot of a limit there, so the member would stay at the front of the queue for ever.
  if (p_had_turn and not c_was_queued) or not mdm._is_read_committed() then
    return;
  end if;
  v_turn.job_kind := p_job_kind;
  v_turn.priority := coalesce(p_priority, v_turn.priority);
  v_turn.waits_since := case
    when p_had_turn and c_was_awaited then c_now + c_absence
    when c_was_queued and not p_had_turn then v_turn.waits_since
    when c_absence is not null then greatest(v_turn.waits_since, c_now)
    else c_now
  end;
  v_turn.asked_at := c_now;
  v_turn.expires_at := case
    when p_waits and (c_was_awaited or not p_had_turn)
      then c_now + least(greatest(2 * c_absence, c_shortest), c_longest)
    else c_now
  end;
  perform mdm._replace_member_turn(v_turn);
end
$$;

-- Returns whether a claim must leave the free slots of a shared limit to a member that the claim does not serve.
-- Another member is ahead of this claim's members if its next job has a lower priority number, or if the priority is
-- the same and that member has waited longer. It counts only while it has a due job that it could start, and while it
-- is limited for all tenants together (_needs_room). The second condition matters if a cool-down was the only such
-- limit, and has ended. The member's claims then do not move it to the back of the queue, so its entry would hold up
-- the others.
--
-- When the priorities are compared, two sorts of job are ignored, because they will not start:
--   - The jobs of a member that is stopped by a limit of its own, whether or not this claim serves it.
--   - A job of the other member that is more urgent than the priority in that member's entry. No worker has asked for a
--     slot for that job, as happens when its tenant has no worker.
create or replace function mdm._is_another_members_turn(
  p_limit mdm._limit,
  p_lanes mdm._claim_lane[],
  p_priority bigint)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_own_kinds constant text[] := array(
    select distinct l.job_kind from unnest(p_lanes) l where l.job_kind = any (p_limit.job_kinds));
  v_kinds text[];
  v_priority bigint;
begin
  if p_limit.job_kinds <@ c_own_kinds then
    return false;
  end if;
  v_kinds := array(select m.job_kind from mdm._unhindered_members(p_limit.name, c_now) m);
  v_priority := greatest(p_priority, (select min(l.priority) from unnest(p_lanes) l where l.job_kind = any (v_kinds)));
  return exists (
    select
    from unnest(v_kinds) m (job_kind)
    cross join lateral mdm._turn_of_member(m.job_kind) t
    where case
      when m.job_kind = any (c_own_kinds) or c_now not between t.asked_at and t.expires_at then false
      else (
        select min(greatest(l.priority, t.priority)) < v_priority
          or min(greatest(l.priority, t.priority)) = v_priority and t.waits_since < least(c_now, (
            select min(o.waits_since)
            from unnest(c_own_kinds) k (job_kind)
            cross join lateral mdm._turn_of_member(k.job_kind) o
            where o.expires_at > c_now))
        from unnest(mdm._due_lanes(array[m.job_kind], null, c_now)) l
        where mdm._needs_room(l))
    end);
end
$$;

-- Moves the members that a claim has asked for to the back of their shared limit's queue, if the claim has got a job of
-- that limit.
-- Runs at the end of a claim. p_wants_more says that the batch is short, so the worker would have taken more jobs.
create or replace function mdm._pass_member_turns(
  p_kinds mdm.aa_job_kind[],
  p_lanes mdm._claim_lane[],
  p_claimed_ids bigint[],
  p_wants_more boolean)
returns void
language plpgsql
as $$
declare
  v_lane mdm._claim_lane;
  v_asking_kinds text[];
  v_kind mdm.aa_job_kind;
begin
  if p_claimed_ids = '{}' then
    return;
  end if;
  foreach v_lane in array p_lanes loop
    if mdm._needs_room(v_lane) then
      v_asking_kinds := v_asking_kinds || v_lane.job_kind;
    end if;
  end loop;
  foreach v_kind in array p_kinds loop
    if v_kind.shared_limit is not null and v_kind.job_kind = any (v_asking_kinds) then
      perform mdm._store_member_turn(v_kind.job_kind, p_had_turn => true, p_waits => p_wants_more)
      where mdm._count_jobs_of(p_claimed_ids, array(
        select k.job_kind from unnest(p_kinds) k where k.shared_limit = v_kind.shared_limit)) > 0;
    end if;
  end loop;
end
$$;
