-- Rates as operators see them.

-- A bucket that is in full use still has a few tokens for moments, so this is not the same as being empty.
create or replace function mdm._is_rate_reached(p_limit mdm._limit, p_scope text, p_tenant_id uuid)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  v_rate record := mdm._rate_of(p_limit, p_scope, p_tenant_id);
  v_bucket record := mdm._bucket(p_limit, p_scope, p_tenant_id);
begin
  return (v_bucket.o_available <= v_rate.o_burst / 4
    or (v_bucket.o_spare = 0 and clock_timestamp() < v_bucket.o_tokens_at + interval '1 second'
      + make_interval(secs => greatest(1 - v_bucket.o_tokens, 0) / nullif(v_rate.o_per_second, 0)))) is true;
end
$$;

comment on function mdm._is_rate_reached(mdm._limit, text, uuid) is
  'Returns whether claims are taking the tokens of a limit, or of a tenant in it, as fast as they come. Private.';

-- The slowest tenant decides, so the due jobs are divided by tenant, from a sample of the table's pages.
create or replace function mdm._seconds_at_rate(p_kind mdm.aa_job_kind, p_due bigint, p_sample_share float8)
returns double precision
language plpgsql
stable
parallel safe
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_limit mdm._limit := (select l from mdm._limits_of_kinds(array[p_kind.job_kind]) l where l.name = p_kind.job_kind);
  v_tenant_seconds float8;
begin
  if p_kind.max_rate_per_tenant is not null then
    select max(t.jobs / nullif((mdm._rate_of(v_limit, 'tenant', t.tenant_id)).o_per_second, 0))
    into v_tenant_seconds
    from (
      select j.tenant_id, p_due * count(*) / sum(count(*)) over () as jobs
      from mdm.aa_job j tablesample system (100 * p_sample_share) repeatable (0)
      where j.status = 'pending'
        and j.job_kind = p_kind.job_kind
        and coalesce(j.due_at, j.available_at) <= v_now
      group by j.tenant_id) t;
    -- A small backlog in a large table can escape the sample.
    v_tenant_seconds := coalesce(v_tenant_seconds,
      case when p_sample_share < 1 then p_due / mdm._per_second(p_kind.max_rate_per_tenant) end);
  end if;
  return greatest(p_due / mdm._per_second(p_kind.max_rate), v_tenant_seconds);
end
$$;

comment on function mdm._seconds_at_rate(mdm.aa_job_kind, bigint, float8) is
  'Returns how long a kind''s p_due jobs take at least under its rates, NULL without one. Tenants whose rate is 0 are '
  'left out. Private.';
