-- An advisory lock on a worker's ID, which lets release_claims wait for that worker's claims in progress. A worker
-- whose connection breaks during a claim does not know which jobs it got, and asks to release them. If the claim had
-- not committed yet, the release would miss its jobs. So each claim holds this lock in shared mode, and a release
-- waits.
--
-- Any login can take any advisory lock, and could stall a worker that way. So _try_lock_worker and _await_claims ignore
-- the holders that have no privilege to call claim_job.

-- Returns the first key of the advisory lock on a worker's ID. The second key is a hash of that ID.
create or replace function mdm._worker_lock_class()
returns int
language sql
immutable
parallel safe
as $$
  select 1835298147;  -- mdmc in ASCII
$$;

-- Takes the shared lock on a worker's ID. Returns false while release_claims has the exclusive one.
create or replace function mdm._try_lock_worker(p_worker_id text)
returns boolean
language plpgsql
as $$
declare
  v_is_locked boolean;
begin
  v_is_locked := pg_try_advisory_xact_lock_shared(mdm._worker_lock_class(), hashtext(p_worker_id));
  if v_is_locked then
    return true;
  end if;
  return ('ExclusiveLock' = any (mdm.lock_holders('mdm.claim_job', mdm._worker_lock_class(), hashtext(p_worker_id))))
    is not true;
end
$$;

-- Waits until a worker's claims that are in progress have ended.
-- Takes the exclusive lock on the worker's ID if that lock becomes free. A claim that begins meanwhile can prevent
-- that, and is not waited for: the claims of several sessions can overlap without end, so the lock may never be free.
-- The function polls, because a blocking lock request would also wait for a login that has taken the lock without the
-- privilege to call claim_job.
create or replace function mdm._await_claims(p_worker_id text)
returns void
language plpgsql
as $$
declare
  v_is_locked boolean;
  v_claims text[];
begin
  loop
    v_is_locked := pg_try_advisory_xact_lock(mdm._worker_lock_class(), hashtext(p_worker_id));
    exit when v_is_locked is not false;  -- NULL if p_worker_id is NULL
    v_claims := array(
      select l.virtual_xid
      from mdm._held_locks('mdm.claim_job', mdm._worker_lock_class(), hashtext(p_worker_id)) l
      where v_claims is null
        or l.virtual_xid = any (v_claims));
    exit when v_claims = '{}';
    perform pg_sleep(0.01);
  end loop;
end
$$;
