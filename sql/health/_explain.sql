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

-- Returns the host and pid of a runner.
create or replace function mdm._process_of(p_runner_id text)
returns text
language sql
immutable
parallel safe
as $$
  select regexp_replace(p_runner_id, '/[0-9a-f-]{36}$', '');
$$;
