-- Makes the jobs due whose waits are over. It waits for no job's lock, and its cost follows the events, not the open
-- waits.
--
-- Rejected: deciding in the transaction that ends a child. The last two children would each see the other unfinished,
-- unless all of them took turns at a lock on the wait.
create or replace function mdm.resolve_waits(out jobs int, out next_at timestamptz)
returns record
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_look_ahead constant interval := interval '1 minute';
  c_now constant timestamptz := clock_timestamp();
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
  c_scan constant jsonb := mdm._find_first_event(
    nullif(current_setting('mdm.wait_scan', true), '')::jsonb, c_tenant_ids, c_now);
  c_since constant timestamptz := (c_scan ->> 'since')::timestamptz;
  c_enough_rounds constant int := 10;
  v_rounds int := 0;
  v_taken record;
  v_due bigint[] := array[]::bigint[];
  v_kinds text[];
begin
  perform set_config('mdm.wait_scan', c_scan::text, false);
  while (c_scan -> 'has_events')::boolean and v_due = '{}' loop
    v_taken := mdm._take_events(c_since, c_now, c_tenant_ids);
    exit when v_taken.o_events = 0;
    if v_taken.o_waiter_ids is not null then
      v_due := mdm._close_waits(mdm._try_lock_waiters(v_taken.o_waiter_ids));
    end if;
    v_rounds := v_rounds + 1;
    exit when mdm._is_time_up(c_now, p_has_done_enough => v_rounds >= c_enough_rounds);
  end loop;
  jobs := cardinality(v_due);
  if jobs > 0 then
    -- One statement for all, because setting up an update of aa_job costs more than a row does.
    with due as (
      update mdm.aa_job j set available_at = clock_timestamp() where j.id = any (v_due) returning j.job_kind)
    select array_agg(distinct d.job_kind) into v_kinds from due d;
    perform mdm._notify_runners(k.job_kind) from unnest(v_kinds) k (job_kind);
  end if;

  next_at := (
    select e.due_at
    from mdm.aa_job_wait_event e
    where e.due_at between c_since and c_now + c_look_ahead
      and (c_tenant_ids is null or e.tenant_id = any (c_tenant_ids))
    order by e.due_at
    limit 1);
end
$$;

comment on function mdm.resolve_waits() is
  'Makes up to 1,000 jobs due whose waits or batches are over, and returns how many. next_at says when to call again '
  'within the next minute, or is NULL. Call it also when channel mdm_jobs has the payload "schedules", which is '
  'sent unless every registered runner has declined notifications. Runners do that, and maintenance calls it too.';
