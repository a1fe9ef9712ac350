-- Kinds with a work_function, whose jobs each work for many tenants. Such a job takes no token and has no tenant limit:
-- the kind applies those to the work, with get_tokens and take_tokens. Claims do two things for these kinds.
--
-- A worker of some tenants cannot claim a job without a tenant, even if that job has work for them. So its claims let
-- the kind enqueue one that it can claim. Otherwise each producer would have to find and notify such workers.
--
-- When the work has to wait for a token, the kind enqueues a job for that time, with the payload {"waits_for": "rate"}.
-- An empty claim reports that job like any other that waits for a rate, so the worker comes in time, and --drain waits.

-- Calls the work_function of these kinds for these tenants (NULL = all), and returns whether all calls succeeded.
-- A failure must not stop the claims of other kinds, nor may the locks on a kind's tables hold them up.
create or replace function mdm._call_work_functions(p_kinds text[], p_tenant_ids uuid[])
returns boolean
language plpgsql
set lock_timeout = '50ms'
as $$
declare
  v_function text;
  v_has_failed boolean := false;
begin
  for v_function in
    select k.work_function from mdm.aa_job_kind k where k.job_kind = any (p_kinds) and k.work_function is not null
  loop
    begin
      execute format('select %s($1)', mdm._find_hook(v_function, 'uuid[]', 'int')) using p_tenant_ids;
    exception
      when others then
        raise warning '% failed: %', v_function, sqlerrm using errcode = sqlstate;
        v_has_failed := true;
    end;
  end loop;
  return not v_has_failed;
end
$$;

-- Lets these kinds enqueue a job for a worker of some tenants.
-- A worker that keeps polling does this twice a second at most. Any other may stop after an empty claim.
create or replace function mdm._fetch_shared_work(
  p_worker_id text,
  p_kinds text[],
  p_tenant_ids uuid[],
  p_keeps_polling boolean)
returns void
language plpgsql
as $$
declare
  c_setting constant text := 'mdm.shared_work_at';
  c_pause_seconds constant float8 := 0.5;
  c_failure_pause_seconds constant float8 := 10;
  c_now constant float8 := date_part('epoch', clock_timestamp());
  v_has_succeeded boolean;
begin
  if p_keeps_polling
    and nullif(current_setting(c_setting, true), '')::float8 - c_now between 0 and c_failure_pause_seconds
  then
    return;
  end if;
  -- A job learns its tenants from the registration. Without one, it would work for all.
  if mdm.tenants_of_worker(p_worker_id) is null then
    return;
  end if;
  v_has_succeeded := mdm._call_work_functions(p_kinds, p_tenant_ids);
  perform set_config(c_setting,
    (c_now + case when v_has_succeeded then c_pause_seconds else c_failure_pause_seconds end)::text, false);
end
$$;

-- Adds to mdm.claim_rates when the next job of each kind is due whose work waits for a token.
create or replace function mdm._report_paced_work(p_kinds mdm.aa_job_kind[], p_tenant_ids uuid[], p_now timestamptz)
returns void
language plpgsql
as $$
declare
  c_most_jobs constant int := 100;
  c_report constant jsonb := coalesce(nullif(current_setting('mdm.claim_rates', true), ''), '{}')::jsonb;
  v_added jsonb;
begin
  select jsonb_object_agg(k.job_kind,
    coalesce(c_report -> k.job_kind, '{"start_within": null, "per_tenant": false}') || jsonb_build_object('claim_in',
      least((c_report -> k.job_kind ->> 'claim_in')::float8, date_part('epoch', n.due_at - p_now))))
  into v_added
  from unnest(p_kinds) k
  cross join lateral (
    select min(f.available_at) as due_at
    from unnest(coalesce(p_tenant_ids, '{null}')) t (id)
    cross join lateral (
      select j.id, j.available_at
      from mdm._jobs_of_lane(k.job_kind, t.id, k.priority, mdm._times_between(p_now, mdm._parked())) j
      limit c_most_jobs) f
    where (select j.payload from mdm.aa_job j where j.id = f.id) = '{"waits_for": "rate"}') n
  where n.due_at is not null;
  if v_added is not null then
    perform set_config('mdm.claim_rates', (c_report || v_added)::text, true);
  end if;
end
$$;
