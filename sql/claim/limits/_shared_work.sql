-- Kinds with a work_function, whose jobs each work for many tenants. Such a job takes no token and has no tenant limit:
-- the kind applies those to the work, with get_tokens and take_tokens. Claims do two things for these kinds.
--
-- A worker of some tenants cannot claim a job without a tenant, even if that job has work for them. So its claims let
-- the kind enqueue one that it can claim. Otherwise each producer would have to find and notify such workers.
--
-- When the work has to wait for a token, the kind enqueues a job for that time, with the payload {"waits_for": "rate"}.
-- An empty claim reports that job like any other that waits for a rate, so the worker comes in time, and --drain waits.
-- If one worker can do nothing until then, as under its own limit, the payload also has its worker_id.
-- That job may be far off, and held work has none. So whatever changes a limit calls the work_function for all tenants.

-- Calls a kind's work_function for these tenants (NULL = all), and returns whether it succeeded.
-- A failure must not stop the claims of other kinds, nor may the locks on a kind's tables hold them up.
create or replace function mdm._call_work_function(p_function text, p_tenant_ids uuid[])
returns boolean
language plpgsql
set lock_timeout = '50ms'
as $$
begin
  execute format('select %s($1)', mdm._find_hook(p_function, 'uuid[]', 'int')) using p_tenant_ids;
  return true;
exception
  when others then
    raise warning '% failed: %', p_function, sqlerrm using errcode = sqlstate;
    return false;
end
$$;

-- Calls the work_function of these kinds for these tenants (NULL = all), and returns whether all calls succeeded.
-- It has no lock timeout of its own, because an upgrade may hold the table of kinds.
create or replace function mdm._call_work_functions(p_kinds text[], p_tenant_ids uuid[])
returns boolean
language plpgsql
as $$
declare
  v_function text;
  v_has_succeeded boolean := true;
begin
  for v_function in
    select k.work_function from mdm.aa_job_kind k where k.job_kind = any (p_kinds) and k.work_function is not null
  loop
    v_has_succeeded := mdm._call_work_function(v_function, p_tenant_ids) and v_has_succeeded;
  end loop;
  return v_has_succeeded;
end
$$;

-- Returns the jobs of a kind and these tenants (NULL = all) that come between these times for work that waits.
create or replace function mdm._paced_jobs(
  p_kind mdm.aa_job_kind,
  p_tenant_ids uuid[],
  p_since timestamptz,
  p_before timestamptz)
returns table (available_at timestamptz, worker_id text)
language plpgsql
as $$
declare
  c_most_jobs constant int := 100;
begin
  return query
  select f.available_at, p.payload ->> 'worker_id'
  from unnest(coalesce(p_tenant_ids, '{null}')) t (id)
  cross join lateral (
    select j.id, j.available_at
    from mdm._jobs_of_lane(p_kind.job_kind, t.id, p_kind.priority, mdm._times_between(p_since, p_before)) j
    limit c_most_jobs) f
  cross join lateral (select j.payload from mdm.aa_job j where j.id = f.id offset 0) p
  where p.payload ->> 'waits_for' = 'rate';
end
$$;

-- Lets these kinds enqueue a job for a worker of some tenants, unless it is running one or has said when it can go on.
-- A worker that keeps polling does this twice a second at most. Any other may stop after an empty claim.
create or replace function mdm._fetch_shared_work(
  p_worker_id text,
  p_kinds mdm.aa_job_kind[],
  p_tenant_ids uuid[],
  p_keeps_polling boolean)
returns void
language plpgsql
as $$
declare
  c_setting constant text := 'mdm.shared_work_at';
  c_worker_setting constant text := 'mdm.shared_work_by';  -- behind a pooler, workers share sessions
  c_pause_seconds constant float8 := 0.5;
  c_failure_pause_seconds constant float8 := 10;
  c_now constant timestamptz := clock_timestamp();
  c_seconds constant float8 := date_part('epoch', c_now);
  v_kinds text[];
  v_has_succeeded boolean;
begin
  if p_keeps_polling
    and current_setting(c_worker_setting, true) = p_worker_id
    and nullif(current_setting(c_setting, true), '')::float8 - c_seconds between 0 and c_failure_pause_seconds
  then
    return;
  end if;
  -- A job learns its tenants from the registration. Without one, it would work for all.
  if mdm.tenants_of_worker(p_worker_id) is null then
    return;
  end if;
  v_kinds := array(
    select k.job_kind
    from unnest(p_kinds) k
    where not exists (
        select
        from mdm.aa_job j
        where j.job_kind = k.job_kind
          and j.status = 'running'
          and j.claimed_by = p_worker_id
        offset 0)
      and not exists (
        select from mdm._paced_jobs(k, p_tenant_ids, c_now, mdm._parked()) w where w.worker_id = p_worker_id));
  v_has_succeeded := mdm._call_work_functions(v_kinds, p_tenant_ids);
  perform set_config(c_worker_setting, p_worker_id, false), set_config(c_setting,
    (c_seconds + case when v_has_succeeded then c_pause_seconds else c_failure_pause_seconds end)::text, false);
end
$$;

-- Adds to mdm.claim_rates when the next job of each kind is due whose work waits for a token.
-- It looks only as far ahead as --drain waits for a half-done job. A later job may also be left from a lifted rate.
create or replace function mdm._report_paced_work(p_kinds mdm.aa_job_kind[], p_tenant_ids uuid[], p_now timestamptz)
returns void
language plpgsql
as $$
declare
  c_horizon constant timestamptz := p_now + interval '2 minutes';
  v_kind mdm.aa_job_kind;
  v_due_at timestamptz;
  v_report jsonb;
begin
  foreach v_kind in array p_kinds loop
    -- Most claims end here, which costs much less.
    continue when p_tenant_ids is null and not exists (
      select
      from mdm.aa_job j
      where j.job_kind = v_kind.job_kind
        and j.status = 'pending'
        and j.priority = v_kind.priority
        and j.available_at between p_now and c_horizon);
    v_due_at := (select min(w.available_at) from mdm._paced_jobs(v_kind, p_tenant_ids, p_now, c_horizon) w);
    continue when v_due_at is null;
    v_report := coalesce(nullif(current_setting('mdm.claim_rates', true), ''), '{}')::jsonb;
    v_report := jsonb_set(v_report, array[v_kind.job_kind],
      coalesce(v_report -> v_kind.job_kind, '{"start_within": null, "per_tenant": false}')
      || jsonb_build_object('claim_in',
        least((v_report -> v_kind.job_kind ->> 'claim_in')::float8, date_part('epoch', v_due_at - p_now))));
    perform set_config('mdm.claim_rates', v_report::text, true);
  end loop;
end
$$;
