-- The advisory lock on a worker's ID. Claims share it, and release_claims takes it exclusively, so that it sees the
-- jobs of a claim whose answer was lost. Any login can take an advisory lock, so only holders that may claim count.

create or replace function mdm._worker_lock_class()
returns int
language sql
immutable
parallel safe
as $$
  select 1835298147;  -- mdmc in ASCII
$$;

comment on function mdm._worker_lock_class() is 'The first key of the advisory lock on a worker''s ID. Private.';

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

comment on function mdm._try_lock_worker(text) is
  'Takes the shared lock on a worker''s ID. Returns false while release_claims runs for that worker. Private.';
