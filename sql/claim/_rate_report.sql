-- Tells a worker when to claim its rate-limited kinds again, and how soon the jobs that it has just claimed must start.
-- claim_job returns only job rows, and none at all when the tokens have run out. So the report goes into the setting
-- mdm.claim_rates, which lasts until the end of the transaction. The comment on claim_job has the format.

create or replace function mdm._report_rates(
  p_rated_kinds mdm.aa_job_kind[],
  p_tenant_ids uuid[],
  p_lanes mdm._claim_lane[],
  p_claimed_ids bigint[])
returns void
language plpgsql
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_kind mdm.aa_job_kind;
  v_limit mdm._limit;
  v_bucket record;
  v_is_due boolean;
  v_job_at timestamptz;
  v_opens_at timestamptz;
  v_start_seconds float8;
  v_report jsonb := '{}'::jsonb;
begin
  foreach v_kind in array p_rated_kinds loop
    -- v_job_at is when the next job can be claimed, or NULL if none is waiting. It is the current time if a lane still
    -- has a due job, and otherwise the earliest tenant timer. If a bucket of the whole kind is empty, it is no earlier
    -- than the time at which that bucket has tokens available again.
    v_is_due := exists (
      select
      from unnest(p_lanes) l
      where case
        when l.job_kind <> v_kind.job_kind then false
        when l.is_floored then exists (select from mdm._jobs_of_lane(l.job_kind, l.tenant_id, l.priority, l.times))
        else mdm._first_due_lane(l, v_now) is not null
      end);
    v_job_at := case when v_is_due then v_now end;
    v_opens_at := null;
    v_start_seconds := null;
    for v_limit in select l.* from mdm._limits_of_kinds(array[v_kind.job_kind]) l loop
      v_bucket := mdm._bucket(v_limit, 'kind', null);
      v_opens_at := greatest(v_opens_at, case when v_bucket.o_available = 0 then v_bucket.o_ready_at end);
      v_start_seconds := least(v_start_seconds, v_bucket.o_start_seconds);
      continue when not v_limit.has_tenant_rates and v_limit.cool_down_names is null;
      if not v_is_due then
        v_job_at := least(v_job_at, mdm._next_timer(v_limit, p_tenant_ids));
      end if;
      -- The claimed jobs must start within the shortest time that any of their rates allows.
      select least(v_start_seconds, min((mdm._rate_of(v_limit, 'tenant', t.tenant_id)).o_start_seconds))
      into v_start_seconds
      from (select distinct j.tenant_id, j.job_kind from mdm.aa_job j where j.id = any (p_claimed_ids) offset 0) t
      where t.job_kind = v_kind.job_kind;
    end loop;
    if v_job_at is not null then
      v_job_at := greatest(v_job_at, v_opens_at);
    end if;
    v_report := v_report || jsonb_build_object(v_kind.job_kind, jsonb_build_object(
      'claim_in', case when v_job_at < v_now then 0 else date_part('epoch', v_job_at - v_now) end,
      'start_within', v_start_seconds,
      'per_tenant', v_kind.max_rate_per_tenant is not null or v_kind.shared_limit is not null));
  end loop;
  perform set_config('mdm.claim_rates', v_report::text, true);
end
$$;

comment on function mdm._report_rates(mdm.aa_job_kind[], uuid[], mdm._claim_lane[], bigint[]) is
  'Sets mdm.claim_rates at the end of a claim; see claim_job. Private.';
