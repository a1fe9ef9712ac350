-- Each delivery has its own backoff, and no job waits for it. So a run that finds nothing due enqueues the next run.
-- Times are rounded up to five-second slots, so that concurrent runs enqueue the same job. That would allow a rate only
-- one burst in five seconds, so due deliveries that wait for a token get a job of their own, in a much shorter slot.
-- Work that waits for no token, and that the last claim has not got either, may be locked. It gets a job in a second,
-- or when that claim expects a token, because a job at once would loop for as long as the lock lasts.
-- Nothing is enqueued for a held tenant, or for an endpoint that is paused until a time that no job can have, such as
-- infinity. set_tenant_limit and wake_outbox notice when those end.
create or replace function mdm.enqueue_next_dispatch(p_job_id bigint, p_lease_no bigint)
returns timestamptz
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_cap_ready_at constant timestamptz := mdm._webhook_cap_ready_at();
  c_wait_seconds constant float8 := coalesce(
    nullif(nullif(current_setting('mdm.webhook_cap_seconds', true), '')::float8, 0),
    nullif(current_setting('mdm.webhook_wait_seconds', true), '')::float8);
  v_job mdm.aa_job;
  v_tenant_ids uuid[];
  v_has_new_events boolean;
  v_now timestamptz;
  v_retry_at timestamptz;
  v_is_prompt boolean;
  v_next record;
  v_first_at timestamptz;
begin
  v_job := mdm._claimed_job(p_job_id, p_lease_no, '{outbox_dispatch}');
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  if not mdm._is_enabled('outbox_dispatch') then
    return null;
  end if;
  v_tenant_ids := mdm.tenants_of_worker(v_job.claimed_by);
  if v_tenant_ids is not null then
    perform mdm._pass_on_other_work(v_tenant_ids);
  end if;
  v_has_new_events := mdm._has_new_events('infinity', v_tenant_ids);
  v_now := clock_timestamp();
  v_retry_at := v_now + least(c_wait_seconds, 1) * interval '1 second';
  -- A runner of some tenants would not wait for a five-second slot, but enqueue another job.
  v_is_prompt := c_cap_ready_at is not null or v_tenant_ids is not null;

  for v_next in
    with work as materialized (
      select d.endpoint_id, d.tenant_id, d.ready_at,
        greatest(d.due_at, coalesce(d.ready_at, v_retry_at), c_cap_ready_at, v_now) as at,
        (d.has_rate or v_is_prompt) and d.due_at <= greatest(d.ready_at, v_now) as is_paced
      from mdm._next_deliveries(v_tenant_ids) d
      union all
      select null, mdm._tenant_of_dispatch(v_tenant_ids), null, greatest(c_cap_ready_at, v_retry_at), v_is_prompt
      where v_has_new_events)
    (select w.tenant_id, jsonb '{}' as payload,
      5 * ceil(extract(epoch from greatest(w.at, v_now + interval '1 second')) / 5) as slot
    from work w
    where not w.is_paced
    order by w.at
    limit 1)
    union all
    (select w.tenant_id,
      jsonb_strip_nulls(jsonb_build_object('waits_for', 'rate', 'worker_id', case
        when v_tenant_ids is not null and (w.ready_at is null or w.ready_at < c_cap_ready_at) then v_job.claimed_by
      end)),
      ceil(extract(epoch from w.at) * 50) * 0.02
    from (select p.* from work p where p.is_paced order by p.at offset 0) w
    -- The job that serves a busy endpoint sees to its next run.
    where not mdm._is_endpoint_busy(w.endpoint_id)
    limit 1)
  loop
    -- On conflict, update: if the clock was set back, that slot's job may already be done, or may be this one.
    perform mdm.enqueue_job('outbox_dispatch', v_next.payload,
      p_tenant_id => case when v_tenant_ids is not null then v_next.tenant_id end,
      p_idempotency_key => 'at-' || v_next.slot, p_on_conflict => 'update',
      p_available_at => to_timestamp(v_next.slot));
    -- An enqueue for later notifies nobody, and the next poll may come after the bucket is full. An idle runner learns
    -- the time from its claim.
    if v_next.payload <> '{}' and current_setting('mdm.notify', true) is distinct from 'off' then
      perform pg_notify('mdm_jobs', 'outbox_dispatch');
    end if;
    v_first_at := least(v_first_at, to_timestamp(v_next.slot));
  end loop;
  return v_first_at;
end
$$;

comment on function mdm.enqueue_next_dispatch(bigint, bigint) is
  'Ensures that an outbox_dispatch runs when the next new event or unclaimed delivery of the worker''s tenants is due '
  'and has a token, and returns that time. Returns NULL if none is due before the year 9999, or if the kind is '
  'disabled. Call it at the end of a run. Errors: MJ001 lease lost, MJ005 wrong job kind.';
