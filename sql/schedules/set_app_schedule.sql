-- Creates or replaces a schedule for an application. Unlike set_schedule, it replaces only schedules that it has
-- created, and its caller cannot name an actor for the audit log. That makes it safe to grant to an application's
-- login.
create or replace function mdm.set_app_schedule(p_name text, p_cron text, p_job jsonb, p_options jsonb default '{}')
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_custom_plan  -- with known arguments, the OR reduces to a condition that the index serves
set jit = off
as $$
declare
  c_job_keys constant text[] := '{job_kind, payload, tenant_id}'::text[];
  c_option_keys constant text[] := '{lock_key, priority, max_attempts, context}'::text[];
  c_check_keys constant text[] := '{min_interval, strict}'::text[];
  v_options jsonb;
  v_job mdm._job_request;
  v_payload jsonb;
  v_unfit_key text;
  v_problem jsonb;
  v_schedule mdm.aa_job_schedule;
begin
  perform mdm.require_isolation();
  perform mdm._restore_seed(p_may_wait => false);
  v_options := mdm._schedule_options(p_options, '{"missed": "once", "overlap": true}');
  v_job := (mdm._parse_jobs(jsonb_build_array(p_job), '')).o_jobs[1];
  v_unfit_key := (select min(k.key) from jsonb_object_keys(p_job - c_job_keys - c_option_keys) k (key));
  if v_unfit_key is not null then
    raise exception using errcode = 'MJ005', message = format('the job of a schedule cannot have %s', v_unfit_key),
      hint = format('Its keys are %s.', array_to_string(c_job_keys || c_option_keys, ', '));
  end if;

  if coalesce(p_name, '') = '' then
    return mdm._form_problem('name', 'The name is empty.', 'Enter one.');
  elsif octet_length(p_name) > 200 then
    return mdm._form_problem('name', 'The name is too long.', 'Choose a shorter one.');
  end if;
  -- This takes no lock, because the name may belong to a schedule of an operator or deployment, which could then not
  -- run until the caller's transaction ends.
  select s.*
  into v_schedule
  from mdm.aa_job_schedule s
  where (s.tenant_id = v_job.tenant_id or (v_job.tenant_id is null and s.tenant_id is null))
    and s.name = p_name;
  if v_schedule.from_app and v_schedule.cron = p_cron then
    v_options := v_options || '{"strict": false}';
  end if;
  v_problem := mdm._timing_problem(p_cron, v_options);
  if v_problem is not null then
    return v_problem;
  end if;

  if v_schedule.from_app is not false then
    v_schedule := mdm._lock_schedule_if_exists(p_name, v_job.tenant_id);
    -- get_app_schedules shows secrets as "[redacted]". If the caller passes back the same kind and payload, keep the
    -- stored secrets. A changed job does not get them, because it could send them elsewhere, or show them.
    if v_job.job_kind = v_schedule.job_kind and v_job.payload = mdm._describe_schedule(v_schedule) -> 'payload' then
      v_payload := v_schedule.payload;
    else
      v_payload := coalesce(v_job.payload, '{}');
      v_problem := mdm._placeholder_problem(v_payload, array[v_job.job_kind, v_schedule.job_kind]);
    end if;
    if v_problem is not null then
      return v_problem;
    end if;
    v_schedule := mdm._put_schedule(p_name, v_job.tenant_id, v_options - c_check_keys || jsonb_build_object(
      'job_kind', v_job.job_kind, 'payload', v_payload, 'cron', p_cron, 'from_app', true,
      'job_options', (
        select coalesce(jsonb_object_agg(o.key, o.value), '{}')
        from jsonb_each(p_job - c_job_keys) o
        where o.value <> 'null')), null);
  end if;
  if v_schedule.from_app is not true then
    return mdm._form_problem('name', format('The name %L is reserved.', p_name), 'Choose another one.');
  end if;
  -- Most drivers hide the warnings that the server raises, so they are returned too.
  return jsonb_build_object('schedule', mdm._describe_schedule(v_schedule)) || jsonb_strip_nulls(jsonb_build_object(
    'warnings', (
      select jsonb_agg(w.message || '. ' || w.hint)
      from mdm._timing_warnings(v_schedule.cron, v_schedule.timezone) w)));
end
$$;

comment on function mdm.set_app_schedule(text, text, jsonb, jsonb) is
  'Creates or replaces an application''s own schedule, and returns {"schedule": ...} as in mdm.get_app_schedules. '
  'p_name is unique for the job''s tenant. p_cron is as in mdm.next_time. p_job is a job as in mdm.enqueue_jobs, with '
  'only job_kind, payload, tenant_id, lock_key, priority, max_attempts and context. p_options has any of timezone, '
  'missed and overlap as in mdm.alter_schedule; min_interval, the shortest time between runs (default 1m); and strict '
  '(default true), which refuses a new expression with a step that is larger than its field, such as */90 for minutes. '
  'A paused schedule stays paused. If '
  'the kind and payload are exactly as mdm.get_app_schedules returned them, the redacted values keep their stored '
  'contents. If the name, expression or zone cannot be used, or any other payload has "[redacted]" in place of a '
  'secret, it changes nothing and returns {"problem": {"field", "message"}}, with a message that is fit to show to a '
  'user. A timing that is valid but rarely meant, such as 1d with a time zone, adds "warnings", a list of texts. '
  'Audited as job_schedule_changed. Errors: MJ003 unknown or disabled kind; MJ005 invalid job or option; MJ007 '
  'the login is bound to other tenants.';
