-- Serializes the claims and completions of a lock key or limit. Otherwise two claims could take the same slot, or a claim could park a
-- job just as its turn comes. The locks are rows, because any login could take an advisory lock. Above READ COMMITTED a transaction
-- would count running jobs in an old snapshot, so it gets no lock.
create or replace function mdm._lock_limits(p_lock_nos int[], p_wait boolean)
returns int[]
language plpgsql
as $$
begin
  if current_setting('transaction_isolation') <> 'read committed' then
    return p_lock_nos;
  elsif p_wait then
    perform from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos) order by l.lock_no for update;
    return array[]::int[];
  end if;
  return array(
    select n.lock_no
    from unnest(p_lock_nos) n (lock_no)
    where n.lock_no not in (select l.lock_no from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos) for update skip locked));
end
$$;

comment on function mdm._lock_limits(int[], boolean) is
  'Locks these rows of mdm.aa_job_lock until the transaction ends, and returns those that it could not lock. Private.';
