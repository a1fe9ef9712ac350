-- Locks the rows of aa_job_lock, which guard lock keys, limits and surveys. Writes aa_job_lock if rows are missing, as
-- they are after TRUNCATE, and in a database from a dump without data.

-- Inserts the missing rows of mdm.aa_job_lock, unless another transaction is doing so.
-- An insert would wait for another transaction that is inserting the same rows, and a claim must not wait. So only the
-- holder of a table lock inserts. That lock conflicts with itself, but not with row locks.
create or replace function mdm._try_create_lock_rows()
returns void
language plpgsql
as $$
declare
  c_last_lock_no constant int := 1024;
begin
  lock table mdm.aa_job_lock in share update exclusive mode nowait;
  insert into mdm.aa_job_lock (lock_no)
  select n
  from generate_series(0, c_last_lock_no) n
  on conflict do nothing;
exception
  when lock_not_available then
    return;
end
$$;

-- Locks these rows of aa_job_lock until the transaction ends, and returns the numbers of the rows that it has locked.
-- Creates missing rows, and never waits.
-- SKIP LOCKED leaves out a missing row just as it does a busy one, so a second query tells them apart.
create or replace function mdm._try_lock_rows(p_lock_nos int[])
returns int[]
language plpgsql
as $$
declare
  v_locked int[];
begin
  v_locked := array(select l.lock_no from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos) for update skip locked);
  if p_lock_nos <@ v_locked then
    return v_locked;
  end if;
  if p_lock_nos <@ array(select l.lock_no from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos)) then
    return v_locked;
  end if;
  perform mdm._try_create_lock_rows();
  return array(select l.lock_no from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos) for update skip locked);
end
$$;
