-- Answers Celery's read-only questions. A message holds unredacted arguments, so only those get it who could claim it.
create or replace function mdm.inspect_celery(p_question text, p_options jsonb default '{}')
returns setof jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_max_scheduled constant int := 10000;
  c_due constant tstzmultirange := mdm._times_until(clock_timestamp());
  c_foreign constant text[] := mdm._foreign_celery_kinds(p_options ->> 'namespace');
  c_may_claim constant boolean :=
    has_function_privilege(session_user, 'mdm.claim_job(text, text[], uuid[], int, jsonb)', 'execute');
begin
  perform mdm.require_isolation();
  case p_question
    when 'runners' then
      return query
        select jsonb_build_object(
          'runner_id', r.runner_id,
          'slots', r.running + coalesce(r.free, 0),
          'uptime_seconds', extract(epoch from clock_timestamp() - coalesce(n.started_at, r.seen_at)),
          'kinds', (
            select coalesce(jsonb_object_agg(k.job_kind, k.queue), '{}')
            from mdm._celery_kinds() k
            where k.job_kind = any (r.kinds)
              and k.job_kind <> all (c_foreign)))
        from mdm.job_runners() r
        left join mdm.aa_job_known_runner n on n.runner_id = r.runner_id
        where r.seen_at is not null
          and ((r.kinds && c_foreign) is not true or exists (
            select from mdm._celery_kinds() k where k.job_kind = any (r.kinds) and k.job_kind <> all (c_foreign)));
    when 'claimed', 'scheduled' then
      return query
        select jsonb_build_object(
          'job_kind', k.job_kind,
          'runner_id', j.claimed_by,
          'available_at', j.available_at,
          'started_at', (
            select s.saved_at
            from mdm.aa_job_step s
            where s.job_id = j.id
              and s.name = 'jobrunner.run'
              and s.saved_at >= j.claimed_at),
          'payload', mdm._redact(j.payload, k.redact, 0),
          'message', case when c_may_claim then j.payload -> 'message' end)
        from mdm._celery_kinds() k
        cross join lateral (
          select c.* from mdm._claimed_jobs(k.job_kind) c where p_question = 'claimed'
          union all
          select u.* from mdm._unparked_jobs(k.job_kind, mdm._times_since('-infinity') - c_due) u
          where p_question = 'scheduled') j
        where j.payload ? 'task'
          and k.job_kind <> all (c_foreign)
        limit case when p_question = 'scheduled' then c_max_scheduled end;
    when 'length' then
      return query
        select jsonb_build_object('length', count(*))
        from mdm._celery_kinds() k
        cross join lateral (
          select u.payload from mdm._unparked_jobs(k.job_kind, c_due) u
          union all
          select p.payload from mdm._parked_jobs(k.job_kind) p) j
        where k.queue in (p_options ->> 'queue', p_options ->> 'shared_queue')
          and k.job_kind <> all (c_foreign)
          and (k.queue = p_options ->> 'queue' or j.payload ->> 'queue' = p_options ->> 'queue');
    else
      raise exception using errcode = 'MJ005',
        message = format('invalid p_question %s', coalesce(quote_literal(p_question), 'NULL')),
        hint = 'Use one of runners, claimed, scheduled, length.';
  end case;
end
$$;

comment on function mdm.inspect_celery(text, jsonb) is
  'Answers Celery''s inspect for jobrunner.celery. p_question is runners, claimed, scheduled (up to 10,000 tasks), or '
  'length, which counts the due tasks of the option queue, also in the kinds of shared_queue. Raises MJ005 for any '
  'other. The answer covers the applications in the option namespace, by default those that have none.';
