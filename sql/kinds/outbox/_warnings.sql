-- Returns the tenants whose due deliveries a hold or a rate keeps back, with their number (up to 1,000 an endpoint).
-- Nothing else shows such a backlog, because no job waits for each of its posts.
create or replace function mdm._limited_backlogs()
returns table (tenant_id uuid, is_held boolean, deliveries bigint, is_cut boolean)
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
#variable_conflict use_column
declare
  c_max_count constant int := 1000;
  c_now constant timestamptz := clock_timestamp();
begin
  return query
  with endpoints as materialized (
    select w.id, w.tenant_id, w.first_at
    from mdm._open_endpoints(mdm.bound_tenants()) w
    where w.enabled
      and greatest(w.first_at, w.paused_until) <= c_now),
  limits as materialized (select t.* from mdm._webhook_tokens(array(select w.tenant_id from endpoints w)) t),
  backlogs as (
    select w.tenant_id, min(w.tokens) as tokens, bool_or(w.ready_at = 'infinity') is true as is_held,
      sum(d.deliveries)::bigint as deliveries, bool_or(d.is_cut) as is_cut
    from (
      select e.*, l.tokens, l.ready_at
      from endpoints e
      left join limits l on l.tenant_id = e.tenant_id
      where l.tenant_id is not null
        or exists (select from limits k where k.tenant_id is null)
      offset 0) w
    cross join lateral (
      select count(*) filter (where f.job_id is null) as deliveries, count(*) = c_max_count as is_cut
      from (
        select c.job_id
        from mdm.aa_webhook_delivery c
        where c.endpoint_id = w.id
          and c.status in ('pending', 'failed')
          and c.available_at between w.first_at and c_now
        order by c.available_at
        limit c_max_count) f) d
    group by w.tenant_id)
  select b.tenant_id, b.is_held, b.deliveries, b.is_cut
  from (select a.*, sum(a.deliveries) filter (where not a.is_held) over () as of_all_tenants from backlogs a) b
  where b.deliveries > 0
    and (b.deliveries > b.tokens or b.of_all_tenants > (select k.tokens from limits k where k.tenant_id is null));
end
$$;

-- Returns up to 100 warnings about failing, paused or disabled endpoints and dead deliveries, taking turns, and up to
-- 100 about held or paced tenants, the longest backlogs first. While the kind is paused, nothing is retried or
-- waits for a rate, so those two warnings are left out.
-- The dispatch job succeeds whatever the endpoints answer, so their failures need warnings of their own.
-- mdm.job_warnings finds this function by its name.
create or replace function mdm._outbox_dispatch_warnings()
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
as $$
  with kind as materialized (select s.paused from mdm.job_kind_settings('{outbox_dispatch}') s)
  (select p.name, e.tenant_id, p.amount,
    -- Only the host, because the rest of a URL may hold a credential.
    format('%s of tenant %s: %s', substring(e.url from '://(?:[^/?#]*@)?([^/?#]*)'),
      coalesce(e.tenant_name, e.tenant_id::text), p.facts),
    concat(format(p.warning, e.endpoint_id), case
      when count(*) over () > 100 then ' Only 100 such warnings are shown: see "jobrunner webhooks list".'
    end)
  from mdm._endpoint_states() e
  cross join lateral (
    select concat(e.waiting, case when e.waiting = 1000 then ' or more' end, ' waiting'),
      concat(e.dead, case when e.dead = 1000 then ' or more' end, ' dead')) c (waiting, dead)
  cross join lateral (
    values
      (e.state = 'disabled', 'disabled_endpoint', 1, c.waiting,
        'A webhook endpoint answered 410 and was disabled. Run "jobrunner webhooks enable %s", or delete it.'),
      (e.state = 'failing', 'failing_endpoint', 1, concat_ws(', ', c.waiting, left(e.last_error, 200)),
        'Webhook endpoint %s keeps failing. Repair the consumer or correct its URL. To retry at once, run '
        '"jobrunner webhooks enable %1$s".'),
      (e.state = 'paused' and e.waiting > 0, 'paused_endpoint', 1, c.waiting,
        'An operator has paused webhook endpoint %s, and its deliveries wait. Once the reason is gone, resume it: '
        'see docs/built-in-jobs/webhooks.md#pause-an-endpoint.'),
      (e.dead > 0, 'dead_deliveries', e.dead, c.dead,
        'A webhook endpoint has dead deliveries. Fix the cause, then run "jobrunner webhooks replay %s".')
  ) p (applies, name, amount, facts, warning)
  where p.applies
    and (p.name <> 'failing_endpoint' or not (select k.paused from kind k))
  order by row_number() over (partition by p.name order by e.endpoint_id), p.name
  limit 100)
  union all
  (select case when b.is_held then 'held_deliveries' else 'paced_deliveries' end, b.tenant_id, b.deliveries,
    format('%s%s waiting for tenant %s', b.deliveries, case when b.is_cut then ' or more' end,
      coalesce((select t.name::text from mdm.aa_tenant t where t.id = b.tenant_id), b.tenant_id::text)),
    concat(case
      when b.is_held then 'A max_running or rate of 0 holds the tenant''s webhooks. Once the reason is gone, lift it'
      else 'The tenant''s webhooks wait for a rate. If they fall too far behind, raise it'
    end, ': see docs/built-in-jobs/webhooks.md#limit-or-hold-a-tenant.')
  from mdm._limited_backlogs() b
  where b.is_held or not (select k.paused from kind k)
  order by b.is_held desc, b.deliveries desc, b.tenant_id
  limit 100);
$$;
