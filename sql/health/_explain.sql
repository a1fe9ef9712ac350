-- Helpers of explain_job and the warnings.

-- Returns a duration in its largest unit, such as "22 min".
create or replace function mdm._spoken(p_duration interval)
returns text
language sql
immutable
parallel safe
as $$
  select case
    when s.seconds >= 2 * 86400 then round(s.seconds / 86400) || ' days'
    when s.seconds >= 2 * 3600 then round(s.seconds / 3600) || ' h'
    when s.seconds >= 2 * 60 then round(s.seconds / 60) || ' min'
    else round(s.seconds) || ' s'
  end
  from extract(epoch from p_duration) s (seconds);
$$;

-- Returns the name of a tenant, or else its ID.
create or replace function mdm._tenant_name(p_tenant_id uuid)
returns text
language plpgsql
stable
parallel safe
as $$
begin
  return coalesce((select nullif(t.name, '') from mdm.aa_tenant t where t.id = p_tenant_id), p_tenant_id::text);
end
$$;

-- Returns the statement that runs a kind's jobs without a runner, or NULL if they are not SQL jobs.
-- It names the kind, because a bare call would run every SQL kind.
create or replace function mdm._sql_job_command(p_job_kind text)
returns text
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select format('call mdm.run_sql_jobs(array[%L])', k.job_kind)
    from mdm.aa_job_kind k
    where k.job_kind = p_job_kind and k.step_function is not null);
end
$$;

-- Says what to do about the due jobs of a kind that no runner serves.
create or replace function mdm._no_runner_remedy(p_job_kind text)
returns text
language sql
stable
parallel safe
as $$
  select coalesce('Start one, or run "' || mdm._sql_job_command(p_job_kind) || '" every minute.',
    'Start one. If the handler was renamed or removed, see docs/operate/deployment.md#rename-or-remove-a-handler.');
$$;

-- Returns the host and pid of a runner.
create or replace function mdm._process_of(p_runner_id text)
returns text
language sql
immutable
parallel safe
as $$
  select regexp_replace(p_runner_id, '/[0-9a-f-]{36}$', '');
$$;
