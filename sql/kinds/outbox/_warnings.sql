-- Returns up to 100 warnings about failing, paused or disabled endpoints and dead deliveries, taking turns.
-- Returns none while the kind is paused.
-- The dispatch job succeeds whatever the endpoints answer, so their failures need warnings of their own.
-- mdm.job_warnings finds this function by its name.
create or replace function mdm._outbox_dispatch_warnings()
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
as $$
  select p.name, e.tenant_id, p.amount,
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
    and not exists (
      select from mdm.aa_job_kind k where k.job_kind = 'outbox_dispatch' and k.paused_until > clock_timestamp())
  order by row_number() over (partition by p.name order by e.endpoint_id), p.name
  limit 100;
$$;
