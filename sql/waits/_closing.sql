-- Deciding whether a wait is over. Only the current state counts, so a check may be repeated at any time. The caller
-- has locked the job that waits, and makes it due afterwards.

-- Dead and cancelled members can be replayed, so such a batch is kept for a replay of its callback. A cancelled
-- callback gets the counts too.
create or replace function mdm._close_batch(p_job_id bigint)
returns boolean
language plpgsql
as $$
declare
  v_counts jsonb;
begin
  select jsonb_build_object(
    'done', count(*) filter (where i.status = 'done'),
    'dlq', count(*) filter (where i.status = 'dlq'),
    'failed', count(*) filter (where i.status = 'failed'),
    'deleted', count(*) filter (where i.status = 'deleted'))
  into v_counts
  from mdm._wait_items(p_job_id, 0) i
  having count(*) filter (where i.status in ('pending', 'running')) = 0;
  if not found then  -- a member has just been replayed
    return false;
  elsif v_counts @> '{"dlq": 0, "failed": 0}' then
    delete from mdm.aa_job_wait_item i where i.job_id = p_job_id and i.wait_no = 0;
    delete from mdm.aa_job_wait w where w.job_id = p_job_id and w.wait_no = 0;
  else
    update mdm.aa_job_wait w
    set (state, closed_at) = ('closed', clock_timestamp())
    where w.job_id = p_job_id and w.wait_no = 0;
  end if;
  update mdm.aa_job j
  set payload = j.payload || jsonb_build_object('batch', v_counts)
  where j.id = p_job_id;
  return true;
end
$$;

comment on function mdm._close_batch(bigint) is
  'Gives a callback the counts of its batch, unless a member is unfinished. Private.';

create or replace function mdm._close_wait(p_wait mdm.aa_job_wait, p_unfinished jsonb)
returns boolean
language plpgsql
as $$
declare
  c_outcomes constant jsonb := mdm._wait_outcomes(p_wait, p_unfinished);
begin
  if c_outcomes is null then  -- a child has just been replayed
    return false;
  end if;
  update mdm.aa_job_wait w
  set (state, closed_at, outcomes) = ('closed', clock_timestamp(), c_outcomes)
  where w.job_id = p_wait.job_id and w.wait_no = p_wait.wait_no;
  perform mdm._drop_deadline(p_wait);
  return true;
end
$$;

comment on function mdm._close_wait(mdm.aa_job_wait, jsonb) is
  'Saves the outcomes of a wait, unless an item is unfinished and p_unfinished is NULL. Private.';

-- A cycle is looked for here rather than in wait_for_jobs, where two jobs that join each other at the same moment would
-- both see none.
create or replace function mdm._close_if_over(p_wait mdm.aa_job_wait)
returns boolean
language plpgsql
as $$
declare
  c_is_batch constant boolean := p_wait.wait_no = 0;
  c_is_late constant boolean := p_wait.deadline <= clock_timestamp();
  v_unfinished record := mdm._unfinished_item(p_wait);
  v_followed int;
begin
  if v_unfinished.o_place is null and c_is_batch then
    return mdm._close_batch(p_wait.job_id);
  elsif v_unfinished.o_place is null or c_is_late then
    -- A child may have been superseded before this wait had committed.
    v_followed := mdm._follow_successors(array(
      select i.child_id from mdm.aa_job_wait_item i where i.job_id = p_wait.job_id and i.wait_no = p_wait.wait_no),
      p_wait.job_id);
    if v_followed > 0 then
      return mdm._close_if_over(p_wait);
    end if;
    return mdm._close_wait(p_wait, case when c_is_late then jsonb '{"status": "timeout"}' end);
  elsif not c_is_batch and p_wait.job_id in (select mdm._waiting_ancestors(p_wait.job_id)) then
    return mdm._close_wait(p_wait, jsonb_build_object('status', 'cycle',
      'error', format('job %s waits for itself: check the idempotency keys of its descendants', p_wait.job_id)));
  end if;

  if v_unfinished.o_place is distinct from p_wait.watched_place then
    update mdm.aa_job_wait w
    set watched_place = v_unfinished.o_place
    where w.job_id = p_wait.job_id and w.wait_no = p_wait.wait_no;
    perform mdm._watch_if_shared(v_unfinished.o_child_id);
  end if;
  return false;
end
$$;

comment on function mdm._close_if_over(mdm.aa_job_wait) is
  'Closes an open wait if all its items have ended, its deadline has passed or it is part of a cycle. Private.';
