-- How the cleanup functions find the work that dead and cancelled jobs have abandoned.
--
-- Such jobs stay forever by default, and nothing marks one as settled. So a round reads those that have ended since the
-- last round. That misses a job whose end commits late, or whose row is locked or covered by another job just then.
-- Every job is therefore read again after a minute and after an hour, and a slow lap keeps revisiting all of them.

-- Returns the next 100 jobs of the lap over a kind's dead and cancelled jobs, and the position after them.
-- The lap runs backward, so that new deaths cannot keep it from ending. The index of dead jobs has no ID, so a batch
-- includes all jobs that ended in the same microsecond, which are those of one call at most.
--
-- No limit counts the jobs that the tenant policy hides, so a bound login rests for an hour after each lap.
create or replace function mdm._revisit_dead_jobs(
  p_job_kind text,
  p_position jsonb,
  out o_ids bigint[],
  out o_position jsonb)
returns record
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_limit constant int := 100;
  c_rest constant interval := interval '1 hour';
  c_now constant timestamptz := clock_timestamp();
  c_before constant timestamptz := coalesce((p_position ->> 'lap')::timestamptz, 'infinity');
  c_ended_at constant timestamptz := (p_position ->> 'lap ended')::timestamptz;
  v_last timestamptz;
begin
  if c_ended_at between c_now - c_rest and c_now then
    o_position := jsonb_build_object('lap ended', c_ended_at);
    return;
  end if;
  select array_agg(d.id), min(d.completed_at)
  into o_ids, v_last
  from (
    select j.id, j.completed_at
    from mdm.aa_job j
    where j.status in ('dlq', 'failed')
      and j.job_kind = p_job_kind
      and j.completed_at < c_before
    order by j.completed_at desc
    fetch first (c_limit) rows with ties) d;
  o_position := case
    when cardinality(o_ids) >= c_limit then jsonb_build_object('lap', v_last)
    when mdm.bound_tenants() is not null then jsonb_build_object('lap ended', c_now)
    else '{}'
  end;
end
$$;

-- Returns the next batch of a kind's visible dead and cancelled jobs, with 500 if more are waiting and otherwise 0.
-- Saves the position.
-- A cleanup function returns at least o_min_result. Maintenance starts another round after a result of 500, and must do
-- so even if a batch had nothing to settle, or a cancelled newsletter would delay the jobs behind it for hours.
create or replace function mdm._take_dead_jobs(p_job_kind text, out o_ids bigint[], out o_min_result int)
returns record
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_limit constant int := 500;
  c_now constant timestamptz := clock_timestamp();
  c_old constant jsonb := mdm._read_position(p_job_kind);
  v_new jsonb;
  v_delay text;
  v_after timestamptz;
  v_until timestamptz;
  v_ids bigint[];
  v_last timestamptz;
  v_has_more boolean := false;
  v_is_saved boolean;
begin
  select r.o_ids, r.o_position into o_ids, v_new from mdm._revisit_dead_jobs(p_job_kind, c_old) r;
  -- After the clock was set back, this moves the positions back too.
  foreach v_delay in array array['0 minutes', '1 minute', '1 hour'] loop
    v_after := coalesce((c_old ->> v_delay)::timestamptz, '-infinity');
    v_until := c_now - v_delay::interval;
    select array_agg(d.id), max(d.completed_at)
    into v_ids, v_last
    from (
      select j.id, j.completed_at
      from mdm.aa_job j
      where j.status in ('dlq', 'failed')
        and j.job_kind = p_job_kind
        and j.completed_at > v_after
        and j.completed_at <= v_until
      order by j.completed_at
      fetch first (c_limit) rows with ties) d;
    o_ids := o_ids || v_ids;
    if cardinality(v_ids) >= c_limit then
      v_until := v_last;
      v_has_more := true;
    end if;
    v_new := v_new || jsonb_build_object(v_delay, v_until);
  end loop;
  v_is_saved := mdm._save_position(p_job_kind, v_new);
  o_ids := array(select distinct i.id from unnest(o_ids) i (id));
  o_min_result := case when v_has_more and v_is_saved then c_limit else 0 end;
end
$$;

-- Returns the UUIDs that these jobs name in a field of their payload, except those that an unfinished job of the same
-- kind and tenant names too.
-- No index covers payloads, so this reads the unfinished jobs of the kind, but only once and only those of the tenants
-- concerned. Pass only jobs that have left something to settle. Pending jobs in p_without are about to be deleted.
create or replace function mdm._abandoned_objects(
  p_job_kind text,
  p_field text,
  p_job_ids bigint[],
  p_without bigint[])
returns uuid[]
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_tenant_ids uuid[];
  v_object_ids uuid[];
begin
  select array_agg(j.tenant_id), array_agg(mdm._uuid_of(j.payload ->> p_field))
  into v_tenant_ids, v_object_ids
  from mdm.aa_job j
  where j.id = any (p_job_ids);
  if v_object_ids is null then
    return array[]::uuid[];
  end if;
  return array(
    select o.id
    from unnest(v_tenant_ids, v_object_ids) o (tenant_id, id)
    where (o.tenant_id, o.id::text) not in (
      select u.tenant_id, lower(u.payload ->> p_field)
      from (
        (select j.tenant_id, j.payload
          from mdm.aa_job j
          where j.tenant_id = any (v_tenant_ids)
            and j.job_kind = p_job_kind
            and j.status = 'pending'
            and j.id not in (select unnest(p_without))
          order by j.tenant_id)  -- chooses the index that starts with the tenant
        union all
        select j.tenant_id, j.payload
        from mdm.aa_job j
        where j.job_kind = p_job_kind
          and j.status = 'running') u
      where (u.tenant_id is not null and lower(u.payload ->> p_field) in (select unnest(v_object_ids)::text)) is true));
end
$$;
