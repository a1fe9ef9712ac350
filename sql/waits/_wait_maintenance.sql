-- The part of maintenance that looks after waits. Writes aa_job_wait_pass and aa_job_wait_event.

-- Checks the next p_limit open waits, and adds an event for each that may be over. Returns whether more waits are left.
-- This check is the safety net behind the events: it finds a wait whose child was ended by hand, or whose event was
-- lost. It reads one item of each wait, and looks for the deciding item of a wait that can end early. Each call goes on
-- where the last one stopped. A long purge has thousands of rounds, so a pass over many waits is followed by a pause.
-- The caller holds the maintenance lock.
create or replace function mdm._recheck_waits(p_limit int)
returns boolean
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_many constant int := 1000;
  c_pause constant interval := interval '1 minute';
  c_pass constant mdm.aa_job_wait_pass := (select p from mdm.aa_job_wait_pass p where p.login = session_user);
  c_after_id constant bigint := coalesce(c_pass.after_id, 0);
  v_count int;
  v_last_id bigint;
begin
  if c_pass.paused_until between clock_timestamp() and clock_timestamp() + c_pause then
    return false;
  end if;
  with slice as (
    select o.job_id, o.deadline <= clock_timestamp() or coalesce((
      select i.status not in ('pending', 'running')
      from mdm._item_states(o.job_id, o.wait_no) i
      where i.place = coalesce(o.watched_place, o.size)), true)
      or exists (select from mdm._deciding_item(o, statement_timestamp()))
      or exists (
        select
        from mdm._addressed_items(o) a
        where o.until <> 'all' or a.place = coalesce(o.watched_place, o.size)) as may_be_over
    from mdm.aa_job_wait o
    where o.state = 'open'
      and o.job_id > c_after_id
    order by o.job_id
    limit p_limit),
  event as (
    insert into mdm.aa_job_wait_event (tenant_id, waiter_id)
    select j.tenant_id, s.job_id
    from slice s
    cross join lateral (select a.tenant_id from mdm.aa_job a where a.id = s.job_id offset 0) j
    where s.may_be_over)
  select count(*), max(s.job_id) into v_count, v_last_id from slice s;

  delete from mdm.aa_job_wait_pass p where p.login = session_user;
  if v_count = p_limit then
    insert into mdm.aa_job_wait_pass (login, after_id) values (session_user, v_last_id);
  elsif v_count > c_many or c_pass.after_id is not null then
    insert into mdm.aa_job_wait_pass (login, paused_until) values (session_user, clock_timestamp() + c_pause);
  end if;
  return v_count = p_limit;
end
$$;

-- Rechecks up to p_limit open waits, and closes all that are known to be over. Returns how many it closed, or p_limit
-- if more are left to recheck.
-- Each success is recorded with note_upkeep, so that v_job_health warns if this function keeps failing. No other check
-- would warn, because a waiting job is not due.
create or replace function mdm._maintain_waits(p_limit int)
returns int
language plpgsql
as $$
declare
  c_has_more constant boolean := mdm._recheck_waits(p_limit);
  c_jobs constant int := coalesce(mdm.close_batches(), 0);
begin
  perform mdm.note_upkeep('waits', c_jobs);
  return case when c_has_more then p_limit else c_jobs end;
end
$$;
