-- Reports the runners that say that they cannot record outcomes; see mdm.report_stall.
create or replace function mdm._check_stalled_runners()
returns setof mdm._incident
language sql
as $$
  select null as job_kind, 'stalled_runner' as name, null::uuid as tenant_id, count(*) as amount,
    concat(array_to_string((array_agg(mdm._process_of(r.runner_id) order by r.stalled_since))[:10], ', '),
      ' and ' || nullif(greatest(count(*) - 10, 0), 0) || ' more') as value,
    'Runners cannot record outcomes, so they hold back their claims. See docs/operate/alerts.md#runnerstalled.'
      as warning,
    case count(*) when 1 then 'Runner ' || mdm._process_of(min(r.runner_id)) else count(*) || ' runners' end
      || ' cannot record outcomes' as summary,
    min(r.stalled_since) as since, null::bigint as job_id, 'stalled runner' as cause, true as is_critical
  from mdm.aa_job_known_runner r
  where r.runner_id in (select l.runner_id from mdm._alive_runners() l)
    and r.stalled_since is not null
    and coalesce(r.tenant_ids && mdm.bound_tenants(), true)
  having count(*) > 0;
$$;
