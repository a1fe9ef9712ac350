-- Enqueues children and suspends their parent in one transaction, so they are enqueued once whatever crashes. Writes
-- aa_job and the tables of waits.
create or replace function mdm.wait_for_jobs(
  p_job_id bigint,
  p_lease_no bigint,
  p_name text,
  p_jobs jsonb,
  p_timeout interval default null,
  p_actor_principal_id uuid default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_job mdm.aa_job := mdm._lock_leased(p_job_id, p_lease_no);
  v_wait mdm.aa_job_wait;
  v_is_new boolean;
  v_children record;
  v_is_shared boolean := false;
begin
  select w.* into v_wait from mdm.aa_job_wait w where w.job_id = p_job_id and w.name = p_name;
  v_is_new := not found;
  if v_wait.state = 'closed' then
    return v_wait.outcomes;
  end if;

  v_wait.deadline := mdm._check_wait_items(v_job, p_name, p_jobs, p_timeout);
  if v_is_new then
    v_wait.wait_no := coalesce((select max(w.wait_no) from mdm.aa_job_wait w where w.job_id = p_job_id), 0) + 1;
    v_wait.depth := mdm._check_new_wait(p_job_id, v_wait.wait_no, p_name);
  elsif v_wait.size <> jsonb_array_length(p_jobs) then
    perform mdm._raise('MJ005',
      format('wait %L was for %s items, and is now for %s', p_name, v_wait.size, jsonb_array_length(p_jobs)), null,
      'A replayed job must wait for the same things. Build the list from the payload, steps and earlier waits.');
  end if;
  if p_jobs = '[]' then
    insert into mdm.aa_job_wait (job_id, wait_no, name, state, size, depth, closed_at, outcomes)
    values (p_job_id, v_wait.wait_no, p_name, 'closed', 0, v_wait.depth, clock_timestamp(), '[]');
    return jsonb '[]';
  end if;
  insert into mdm.aa_job_wait (job_id, wait_no, name, state, size, depth, deadline)
  values (p_job_id, v_wait.wait_no, p_name, 'open', jsonb_array_length(p_jobs), v_wait.depth, v_wait.deadline)
  on conflict (job_id, wait_no) do update
  set (state, watched_place, opened_at, deadline) = ('open', null, excluded.opened_at, excluded.deadline);

  -- After a replay, most items are there already.
  with missing as materialized (
    select e.place::int, e.item, e.item ?| '{signal,sleep}' as is_passive
    from jsonb_array_elements(p_jobs) with ordinality e (item, place)
    where v_is_new or (
      select true
      from mdm.aa_job_wait_item i
      where (i.job_id, i.wait_no, i.place) = (p_job_id, v_wait.wait_no, e.place::int)) is null),
  passive as (
    insert into mdm.aa_job_wait_item (job_id, wait_no, place, tenant_id, signal)
    select p_job_id, v_wait.wait_no, m.place, v_job.tenant_id,
      case when m.item ? 'signal' then mdm._check_signal_key(m.item ->> 'signal') end
    from missing m
    where m.is_passive)
  select jsonb_agg(m.item || jsonb_strip_nulls(jsonb_build_object('tenant_id', v_job.tenant_id)) order by m.place)
      filter (where not m.is_passive) as jobs,
    array_agg(m.place order by m.place) filter (where not m.is_passive) as places,
    bool_or(m.item ? 'lock_key') as has_lock_key,
    bool_or(m.item ? 'signal') as has_signal
  into v_children
  from missing m;
  if v_children.has_lock_key then
    perform mdm._check_strict_keys(p_job_id, v_children.jobs);
  end if;
  if v_children.jobs is not null then
    v_is_shared := mdm._enqueue_children(p_job_id, v_wait.wait_no, v_job.tenant_id, v_children.jobs, v_children.places,
      p_actor_principal_id);
  end if;

  -- A new child will report its end. Anything else may have happened already, or be about to commit.
  if v_is_shared or v_children.has_signal or not v_is_new then
    perform mdm._request_check(p_job_id, v_job.tenant_id, clock_timestamp());
  end if;
  if v_wait.deadline is not null then
    perform mdm._request_check(p_job_id, v_job.tenant_id, v_wait.deadline);
  end if;

  update mdm.aa_job j
  set status = 'pending',
    attempts = greatest(j.attempts - 1, 0),
    -- Only once: many releases are a warning sign, and many waits are not.
    releases = greatest(j.releases, 1),
    available_at = mdm._waiting_time(),
    due_at = null,
    claimed_by = null,
    claimed_at = null,
    heartbeat_at = null
  where j.id = p_job_id;
  if v_job.limited_by is not null then
    perform mdm._wake_next(array[p_job_id]);
  end if;
  return null;
end
$$;

comment on function mdm.wait_for_jobs(bigint, bigint, text, jsonb, interval, uuid) is
  'Makes a running job wait. The first call with a name enqueues the children, ends the run without using an attempt '
  'and returns NULL: commit, and do nothing more with the job. When it is claimed again, the same call returns the '
  'outcomes in order, such as [{"job_id": 8, "status": "done", "result": 120}]. The other statuses are dlq, failed, '
  'deleted, timeout, cycle and no_result, and may come with an error. An element of p_jobs is a job as in '
  'enqueue_jobs, {"signal": "key"}, or by itself {"sleep": "1 hour"}. Children get the job''s tenant. An empty array '
  'returns at once. Errors: MJ001 the lease is lost; MJ003 unknown or disabled kind; MJ005 invalid argument, more '
  'than 100,000 elements, 1,000 waits or 100 levels; MJ007 the login is bound to other tenants.';
