-- Changing what a workflow has been told, by a replay or a corrected signal.

-- Returns the last wait or batch of a job, if the handler has not acted on its outcomes. Returns NULL if the job has no
-- wait, or has saved a step since its last wait ended.
-- This is the only place that decides whether outcomes may still change. A later step or wait shows that the handler
-- has acted on them, so they stand. A wait that a replay has repeated is later than those with higher numbers. A batch
-- is returned, to be counted again, whatever its callback has saved, because the callback may have failed on the old
-- counts.
create or replace function mdm._unused_wait(p_job_id bigint)
returns mdm.aa_job_wait
language plpgsql
stable
parallel safe
as $$
declare
  v_wait mdm.aa_job_wait;
begin
  select w.*
  into v_wait
  from mdm.aa_job_wait w
  where w.job_id = p_job_id
  order by w.opened_at desc, w.wait_no desc
  limit 1;
  if v_wait.wait_no > 0 and exists (
    select
    from mdm.aa_job_step s
    where s.job_id = p_job_id
      and (s.saved_at > v_wait.closed_at and mdm._is_handler_step(s.name)) is true)
  then
    return null;
  end if;
  return v_wait;
end
$$;

-- Updates the outcomes of a locked job's closed wait with the current values of the signals that the wait has received.
create or replace function mdm._correct_signals(p_wait mdm.aa_job_wait)
returns void
language plpgsql
as $$
begin
  update mdm.aa_job_wait w
  set outcomes = (
    select jsonb_agg(
      case
        when o.outcome ->> 'status' = 'done' and i.signal is not null and i.outcome is not null
          then (o.outcome - 'decimals') || mdm._with_result(i.outcome, i.signal_value)
        else o.outcome
      end order by o.place)
    from jsonb_array_elements(w.outcomes) with ordinality o (outcome, place)
    left join lateral (
      select s.* from mdm._item_states(w.job_id, w.wait_no) s where s.place = o.place::int offset 0) i on true)
  where w.job_id = p_wait.job_id
    and w.wait_no = p_wait.wait_no
    and w.outcomes @? '$[*].signal';
end
$$;

-- Returns the jobs that have a wait for a signal. Inlined.
create or replace function mdm._signal_holders(p_key text, p_tenant_id uuid)
returns setof bigint
language sql
stable
parallel safe
as $$
  select distinct i.job_id
  from mdm.aa_job_wait_item i
  where i.signal = p_key and i.tenant_id is not distinct from p_tenant_id;
$$;

-- Returns whether a job would get a new value of a signal, now or at its replay, because it has not acted on the old.
create or replace function mdm._takes_correction(p_job mdm.aa_job, p_key text)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return p_job.status <> 'done' and exists (
    select
    from mdm._unused_wait(p_job.id) w
    cross join lateral (select s.* from mdm._item_states(w.job_id, w.wait_no) s offset 0) i
    where i.signal = p_key and coalesce(w.outcomes -> (i.place - 1) ->> 'status', i.status) = 'done');
end
$$;

-- Locks the jobs that a new value of a signal would reach, against their deletion, and returns them.
-- Running jobs are left out, because the sender's transaction must not keep them from finishing.
create or replace function mdm._lock_corrected_jobs(p_key text, p_tenant_id uuid, p_value jsonb)
returns bigint[]
language plpgsql
as $$
begin
  return array(
    select j.id
    from mdm.aa_job j
    where j.id = any (array(select mdm._signal_holders(p_key, p_tenant_id)))
      and (j.status <> 'running' and mdm._takes_correction(j, p_key)) is true
      and not exists (select from mdm.get_signal(p_key, p_tenant_id) s where s.value = p_value)
    for key share skip locked);
end
$$;

-- Gives the new value of a signal to the pending jobs that have received the old one, and not acted on it.
-- A job that is running or locked keeps the old value, until a replay or another correction.
create or replace function mdm._pass_on_correction(p_key text, p_tenant_id uuid, p_value jsonb, p_decimals jsonb)
returns void
language plpgsql
as $$
declare
  v_job_ids bigint[];
begin
  -- The copies that a purge of the signal has made.
  update mdm.aa_job_wait_item i
  set outcome = mdm._with_decimals(jsonb_set(i.outcome, '{result}', p_value), p_decimals)
  where i.signal = p_key and i.tenant_id is not distinct from p_tenant_id and i.outcome is not null;

  v_job_ids := array(
    select i.job_id
    from mdm.aa_job_wait_item i
    where i.signal = p_key
      and i.tenant_id is not distinct from p_tenant_id
      and (select w.state = 'closed' from mdm.aa_job_wait w where w.job_id = i.job_id and w.wait_no = i.wait_no)
      and (
        select true
        from mdm.aa_job j
        where j.id = i.job_id and j.status::text = 'pending'
        for no key update skip locked));
  perform mdm._correct_signals(mdm._unused_wait(g.id)) from unnest(v_job_ids) g (id);
end
$$;
