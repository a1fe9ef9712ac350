-- A "plain" item waits for a shared key, such as review. It also accepts that signal when it is addressed to the item's
-- workflow, and so stored as job/7/review. The item then gets that key for good. From then on it is read, corrected and
-- purged like the item of an own wait, and an ended wait keeps the signal that it has received.

-- Returns the plain items of a wait that has not closed, each with the key that an addressed signal would have.
-- The planner inlines this function.
create or replace function mdm._plain_items(p_wait mdm.aa_job_wait)
returns table (place int, tenant_id uuid, signal text, own_key text)
language sql
stable
parallel safe
as $$
  select i.place, i.tenant_id, i.signal, i.prefix || i.signal
  from (
    -- As in _first_job, whose call would double the cost of this query.
    select a.place, a.tenant_id, a.signal, 'job/' || coalesce(
      (select c.first_id from mdm.aa_job_continuation c where c.job_id = p_wait.job_id), p_wait.job_id)::text || '/'
      as prefix
    from mdm.aa_job_wait_item a
    where p_wait.may_have_plain and p_wait.wait_no > 0 and p_wait.state <> 'closed'
      and (a.job_id, a.wait_no) = (p_wait.job_id, p_wait.wait_no)
      and (a.signal = a.signal) is true  -- not null; this form keeps the planner to the primary key
    offset 0) i
  where not starts_with(i.signal, i.prefix);
$$;

-- Returns whether a wait has been begun for the whole key of an addressed signal, as an own wait is.
-- Such a workflow means two different things by the shared and the addressed key, so its plain items stay as they are.
create or replace function mdm._has_own_wait(p_own_key text, p_tenant_id uuid)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    select
    from mdm.aa_job_wait_item i
    where i.signal = p_own_key
      and i.tenant_id is not distinct from p_tenant_id
      and (
        select i.place <> all (w.addressed_places)
        from mdm.aa_job_wait w
        where w.job_id = i.job_id and w.wait_no = i.wait_no));
end
$$;

-- Returns the waits of a workflow that have not closed, and have a plain item that would accept an addressed signal.
create or replace function mdm._plain_waits_for(p_job_id bigint, p_own_key text)
returns setof mdm.aa_job_wait
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select w.*
    from mdm.aa_job_wait w
    where w.job_id = (select mdm._latest_job(p_job_id))
      and (
        select not mdm._has_own_wait(i.own_key, i.tenant_id)
        from mdm._plain_items(w) i
        where i.own_key = p_own_key
        limit 1);
end
$$;

-- Returns when the deadline or a deciding item ends an open wait, but no time before it began. NULL = neither does.
create or replace function mdm._decided_at(p_wait mdm.aa_job_wait)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
begin
  return least(p_wait.deadline, (
    select greatest(p_wait.opened_at, i.ended_at)
    from mdm._deciding_item(p_wait, clock_timestamp()) d
    cross join lateral (
      select s.ended_at from mdm._item_states(p_wait.job_id, p_wait.wait_no) s where s.place = d.place offset 0) i
    where i.ended_at is not null));
end
$$;

-- Returns the plain items of a wait for which an addressed signal has come in time. The planner inlines this function.
create or replace function mdm._addressed_items(p_wait mdm.aa_job_wait)
returns table (place int, own_key text)
language sql
stable
parallel safe
as $$
  select i.place, i.own_key
  from mdm._plain_items(p_wait) i
  where (
    select not mdm._has_own_wait(g.key, g.tenant_id)
      and (p_wait.state = 'open' and g.sent_at > (select mdm._decided_at(p_wait))) is not true
    from mdm.aa_job_signal g
    where g.key = i.own_key
      and g.tenant_id is not distinct from i.tenant_id
      and g.job_id is not null);
$$;

-- Gives the items of these locked jobs' waits the keys of their addressed signals. Returns whether any has changed.
-- That also drops the copy of a purged shared signal, because the addressed signal wins.
create or replace function mdm._take_addressed_signals(p_waits mdm.aa_job_wait[])
returns boolean
language plpgsql
as $$
declare
  v_item record;
begin
  for v_item in
    select w.job_id, w.wait_no, i.place, i.own_key from unnest(p_waits) w cross join lateral mdm._addressed_items(w) i
  loop
    update mdm.aa_job_wait w
    set addressed_places = w.addressed_places || v_item.place
    where (w.job_id, w.wait_no) = (v_item.job_id, v_item.wait_no);
    update mdm.aa_job_wait_item i
    set (signal, outcome, ended_at) = (v_item.own_key, null, null)
    where (i.job_id, i.wait_no, i.place) = (v_item.job_id, v_item.wait_no, v_item.place);
  end loop;
  return found;
end
$$;

-- Returns the jobs whose waits a signal may end: those with an item for its key, and the workflow that it addresses.
-- The planner inlines this function.
create or replace function mdm._jobs_to_check(p_key text, p_tenant_id uuid)
returns setof bigint
language sql
stable
parallel safe
as $$
  select i.job_id
  from mdm.aa_job_wait_item i
  where i.signal = p_key
    and (i.tenant_id = p_tenant_id or (i.tenant_id is null and p_tenant_id is null))
  union
  select mdm._latest_job(g.job_id)
  from mdm.aa_job_signal g
  where g.key = p_key
    and (g.tenant_id = p_tenant_id or (g.tenant_id is null and p_tenant_id is null))
    and g.job_id is not null;
$$;
