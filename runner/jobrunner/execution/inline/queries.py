"""The statements of `jobrunner.testing`, which run in a test's open transaction."""

from typing import Final

WAITING: Final = """
    select j.payload::text
    from mdm.aa_job j
    where j.job_kind = cast(cast({} as text) as jsonb) ->> 0
      and j.status = 'pending'
    order by j.id"""
MAY_EXECUTE: Final = "select has_function_privilege(cast({} as text), 'execute')"
REGISTERED: Final = """
    select s.job_kind
    from mdm.job_kind_settings(array[cast(cast({} as text) as jsonb) ->> 0]) s"""
CLAIMED: Final = """
    select (to_jsonb(j) || jsonb_build_object('steps', (
      select jsonb_object_agg(s.name, mdm._step_text(s.value, s.value_text))
      from mdm.aa_job_step s
      where s.job_id = j.id), 'history', mdm.get_history(j.id, j.lease_no)::text,
      'redact', mdm.get_redacted_keys(array[j.job_kind]) -> j.job_kind))::text"""
# Each call refers to the result of the one before, so that the claim runs last and sees the jobs that became due.
# A test does not wait for rates, so the buckets are refilled. Without the limit the planner expects a million rows, and
# spends a second on JIT.
CLAIM: Final = f"""{CLAIMED}
    from (select mdm.close_batches() from mdm.expire_jobs(10000) limit 1) closed (c)
    cross join lateral mdm.claim_job('test/1/test', array(
      select k.value from jsonb_array_elements_text(cast(cast({{}} as text) as jsonb)) k
      where c is distinct from -1 and mdm._refill_buckets(k.value) >= 0)) j"""
CLAIM_MORE: Final = f"""{CLAIMED}
    from jsonb_to_record(cast(cast({{}} as text) as jsonb)) as w (job_kind text, tenant_id uuid, size int)
    cross join lateral mdm.claim_job('test/1/test', array[w.job_kind],
      case when w.tenant_id is not null then array[w.tenant_id] end, w.size) j"""
# Jobs with an open wait, and those that wait for a lock key or limit, have later times than this.
# Returns the ID and kind of every pending job, and whether it was delayed.
SKIP_DELAYS: Final = """
    select json_build_array(j.id, j.job_kind, j.is_delayed)::text, case when j.is_delayed then mdm.run_job_now(j.id) end
    from (
      select p.id, p.job_kind,
        p.available_at > statement_timestamp() and not mdm._may_be_waiting(p.available_at) or exists (
          select
          from mdm.aa_job_wait w
          where w.job_id = p.id
            and w.state = 'open'
            and mdm._is_sleep(w)
            and not (a.stops_at_signals and exists (
              select
              from mdm.aa_job_wait_item i
              where i.job_id = w.job_id and i.wait_no = w.wait_no and i.signal is not null))) as is_delayed
      from jsonb_to_record(cast(cast({} as text) as jsonb)) as a (kinds text[], stops_at_signals boolean)
      join mdm.aa_job p on p.job_kind = any (a.kinds)
      where p.status = 'pending'
      order by p.available_at, p.id
      offset 0) j"""
# Deletes the cool-downs of some kinds. One that had only ended would let their jobs resume at the rate.
SKIP_COOL_DOWNS: Final = """
    delete from mdm.aa_job_cool_down d
    where d.id in (
      select c.id
      from jsonb_array_elements_text(cast(cast({} as text) as jsonb)) n (job_kind)
      join mdm.aa_job_kind k on k.job_kind = n.job_kind
      join mdm.aa_job_cool_down c on split_part(c.limit_name, ' ', 1) in (k.job_kind, k.shared_limit)
      for update of c skip locked)
    returning d.limit_name"""
# Ends the sleep or timeout of the oldest open wait with a name. The next claim closes that wait.
END_WAIT: Final = """
    with ended as (
      update mdm.aa_job_wait w
      set deadline = least(w.deadline, clock_timestamp())
      from (
        select o.job_id, o.wait_no, o.deadline, j.tenant_id
        from jsonb_to_record(cast(cast({} as text) as jsonb)) as a (kinds text[], name text)
        join mdm.aa_job_wait o on o.name = a.name and o.state = 'open' and o.deadline is not null
        join mdm.aa_job j on j.id = o.job_id and j.job_kind = any (a.kinds)
        order by o.job_id
        limit 1) f
      where w.job_id = f.job_id and w.wait_no = f.wait_no
      returning f.job_id, f.tenant_id, f.deadline)
    select concat(mdm._drop_deadlines(array[e.job_id], array[e.deadline]),
      mdm._request_check(e.job_id, e.tenant_id, clock_timestamp()))
    from ended e"""
# The due jobs that an enqueue or its transaction has left pending, and a transaction that holds any limit or lock key.
LEFT_BEHIND: Final = """
    select json_build_array(j.id, j.job_kind, (
      select min(l.pid)
      from pg_catalog.pg_locks l
      join pg_catalog.pg_database d on d.oid = l.database and d.datname = current_database()
      where l.relation = cast('mdm.aa_job_lock' as regclass)
        and l.mode = 'RowShareLock'
        and l.pid <> pg_backend_pid()))::text
    from jsonb_to_record(cast(cast({} as text) as jsonb)) as a (kinds text[], job_ids bigint[])
    join mdm.aa_job j on j.job_kind = any (a.kinds)
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.status = 'pending'
      and coalesce(j.due_at, j.available_at) <= statement_timestamp()
      and coalesce(k.paused_until <= statement_timestamp(), true)
      and (j.id in (select unnest(a.job_ids)) or mdm.is_job_uncommitted(j.id))
    order by j.id
    limit 1"""
ENDED_JOB: Final = """
    from jsonb_to_record(cast(cast({} as text) as jsonb)) as j (
      id bigint, lease_no bigint, steps jsonb, message text, retryable boolean, seconds float, waits text,
      job_kind text, per_tenant boolean, per_lock_key boolean, forgotten text[])"""
FORGET_STEPS: Final = f"select mdm.forget_steps(j.id, j.lease_no, j.forgotten)::text {ENDED_JOB}"
SAVE_STEPS: Final = f"""
    select count(mdm.save_step_text(j.id, j.lease_no, s.step ->> 0, s.step ->> 1)) {ENDED_JOB}
    cross join lateral jsonb_array_elements(j.steps) s (step)"""
FINISH: Final = f"select mdm.finish_job(j.id, j.lease_no)::text {ENDED_JOB}"
SAVE_LATE_ERROR: Final = f"""
    select mdm.save_late_outcomes(array[j.id], array[j.lease_no], null, array[j.message])::text {ENDED_JOB}"""
FAIL: Final = f"""
    select mdm.fail_job(j.id, j.lease_no, j.message, j.retryable, make_interval(secs => j.seconds))::text {ENDED_JOB}"""
RELEASE: Final = f"""
    select mdm.release_job(j.id, j.lease_no, make_interval(secs => j.seconds), j.message)::text {ENDED_JOB}"""
# A kind's first cool-down would wait for any other test's open transaction that has changed the kind. If there is one,
# only the job is postponed.
COOL_DOWN: Final = f"""
    select case
      when not exists (select from mdm.aa_job_kind k where k.job_kind = j.job_kind for no key update skip locked)
        then mdm.release_job(j.id, j.lease_no, make_interval(secs => j.seconds), j.message)::text
      when j.per_lock_key
        then mdm.start_lock_key_cool_down(j.id, j.lease_no, make_interval(secs => j.seconds), j.message)::text
      else mdm.start_cool_down(j.id, j.lease_no, make_interval(secs => j.seconds), j.message, j.per_tenant)::text
    end {ENDED_JOB}"""
WAIT: Final = f"select mdm.open_waits(cast(j.waits as jsonb))::text {ENDED_JOB}"
CLEAR: Final = "select cast({} as text) from mdm.clear_jobs()"
RUN_SCHEDULE: Final = """
    select mdm.run_schedule(a.name, a.tenant_id)
    from jsonb_to_record(cast(cast({} as text) as jsonb)) as a (name text, tenant_id uuid)"""
NOTHING: Final = "select cast({} as text)"

READ_SETTING: Final = "select current_setting(cast({} as text))"

# Runs the deferred checks, and then undoes that: the test's own transaction must keep its constraints deferred.
CHECK_DEFERRED: Final = """
    begin
      set constraints all immediate;
      raise sqlstate 'MJ999';
    exception when sqlstate 'MJ999' then
      null;
    end;"""
# Notes the settings before a job. If the test has left a deferred constraint violated, the job cannot be checked.
READ_SESSION: Final = f"""
    v_session = jsonb_build_object('may_check', true,
      'login', current_setting('session_authorization'), 'role', current_setting('role'),
      'settings', (select jsonb_object_agg(s.name, s.setting) from pg_catalog.pg_settings s));
    begin
      {CHECK_DEFERRED}
    exception when others or assert_failure then
      v_session = v_session || jsonb_build_object('may_check', false);
    end;"""
NOTE_SESSION: Final = f"""do $$
    declare
      v_session jsonb;
    begin
      {READ_SESSION}
      perform set_config('mdm.session', v_session::text, false);
    end $$"""
# Runs the statements of ctx.write and the deferred checks, and restores the settings. Its document is written in hex,
# so that no driver takes a part of it for a placeholder. PREPARE resolves the types of parameters as the protocol does.
END_JOB: Final = f"""do $$
    declare
      v_job jsonb = convert_from(decode('{{}}', 'hex'), 'utf8');
      v_session jsonb = nullif(v_job -> 'session', 'null');
      v_statement jsonb;
      v_detail text;
      v_error text = '';
    begin
      if v_session is null then
        {READ_SESSION}
      end if;
      begin
        for v_statement in select jsonb_array_elements(v_job -> 'statements') loop
          execute concat('prepare mdm_write', (
            select '(' || string_agg(
              coalesce(format_type(nullif(t.id::oid, 0), -1), 'unknown'), ',' order by t.n) || ')'
            from jsonb_array_elements_text(v_statement -> 'types') with ordinality t (id, n)),
            ' as ', v_statement ->> 'sql');
          execute concat('execute mdm_write', (
            select '(' || string_agg(quote_nullable(v.text), ',' order by v.n) || ')'
            from jsonb_array_elements_text(v_statement -> 'values') with ordinality v (text, n)));
          deallocate mdm_write;
        end loop;
        if (v_session -> 'may_check')::boolean then
          {CHECK_DEFERRED}
        end if;
      exception when others or assert_failure or query_canceled then
        if exists (select from pg_catalog.pg_prepared_statements p where p.name = 'mdm_write') then
          deallocate mdm_write;
        end if;
        if (v_job -> 'raises')::boolean then
          raise;
        end if;
        get stacked diagnostics v_detail = pg_exception_detail;
        v_error = concat(sqlstate, sqlerrm, chr(10) || 'DETAIL:  ' || nullif(v_detail, ''));
      end;
      perform set_config('mdm.write_error', v_error, false);
      if (v_job -> 'restores')::boolean then
        perform set_config('session_authorization', v_session ->> 'login', false)
        where current_setting('session_authorization') <> v_session ->> 'login';
        perform set_config('role', v_session ->> 'role', false)
        where current_setting('role') <> v_session ->> 'role';
        perform set_config(s.name, v_session -> 'settings' ->> s.name, false)
        from pg_catalog.pg_settings s
        where s.source = 'session'
          and s.setting <> v_session -> 'settings' ->> s.name
          and not starts_with(s.name, 'transaction_');
      end if;
    end $$"""
