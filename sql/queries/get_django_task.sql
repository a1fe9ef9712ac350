-- The django.tasks API gives a task's arguments and tracebacks to whoever knows its ID. Other payloads stay hidden from
-- producers: the mark is part of the payload, so it cannot be added to a job without replacing what it would reveal.
create or replace function mdm.get_django_task(p_job_id bigint)
returns jsonb
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select jsonb_build_object(
    'status', j.status,
    'payload', case when k.redact = '{}' then j.payload else mdm._redact(j.payload, k.redact, 0) end,
    'created_at', j.created_at,
    'completed_at', j.completed_at,
    'last_error', j.last_error,
    'steps', (
      select coalesce(jsonb_agg(jsonb_build_object('name', s.name, 'value', case
          when mdm._is_attempt_step(s.name) then s.value - 'crashed'
          when s.name = 'jobrunner.dropped_result' then to_jsonb(mdm._redact_error(j.id, s.value #>> '{}'))
          when s.name like 'django.raised %'
            then s.value || jsonb_build_object('traceback', mdm._redact_error(j.id, s.value ->> 'traceback'))
          else s.value
        end) order by s.saved_at), '[]')
      from mdm.aa_job_step s
      where s.job_id = j.id
        and (s.name in ('result', 'jobrunner.dropped_result') or mdm._is_attempt_step(s.name)
          or s.name like 'django.%')))
  from mdm.aa_job j
  join mdm.aa_job_kind k on k.job_kind = j.job_kind
  where j.id = p_job_id
    and j.job_kind like 'django.%'
    and j.payload ? 'django_task';
$$;

comment on function mdm.get_django_task(bigint) is
  'Returns a job of the django.tasks backend with its arguments, attempts and result, and NULL for any other job. '
  'Arguments named in the kind''s redact setting are hidden, also in tracebacks.';
