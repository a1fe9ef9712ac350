-- Lets jobs start again before their cool-down is over. The rows stay with an earlier end, so that the jobs resume
-- without a burst. The delays of refused jobs outlast their cool-downs, so they end even if none is in force.
create or replace function mdm.end_cool_down(
  p_name text,
  p_tenant_id uuid default null,
  p_per_tenant boolean default null,
  p_actor_principal_id uuid default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_bound uuid[];
  v_names text[];
  v_ended record;
  v_kind text;
  v_count int := 0;
  v_delays int;
begin
  perform mdm.require_isolation();
  v_bound := mdm.bound_tenants();
  v_names := coalesce(
    (select array[k.job_kind, k.shared_limit] from mdm.aa_job_kind k where k.job_kind = p_name),
    (select array[s.name] from mdm.aa_job_shared_limit s where s.name = p_name));
  if v_names is null then
    perform mdm._raise('MJ003', format('unknown job kind or shared limit %s', coalesce(quote_literal(p_name), 'NULL')),
      null, 'Check the name in mdm.v_job_cool_down.');
  end if;
  if v_bound is not null and (not p_per_tenant or p_tenant_id <> all (v_bound)) then
    perform mdm._raise('MJ007', format('%s may end only the cool-downs of its own tenants', session_user), null,
      'Use a login that is not bound to tenants.');
  end if;

  for v_ended in
    with locked as materialized (
      select c.id, c.ends_at
      from mdm.aa_job_cool_down c
      where c.limit_name = any (v_names)
        and c.ends_at > c_now
        and mdm._is_selected_scope(c.per_tenant, c.tenant_id, p_per_tenant, p_tenant_id, v_bound)
      order by c.id
      for update),
    ended as (
      update mdm.aa_job_cool_down c
      set ends_at = c_now
      from locked l
      where c.id = l.id
      returning c.limit_name, c.per_tenant, c.tenant_id, l.ends_at)
    select e.limit_name, e.per_tenant, e.tenant_id, max(e.ends_at) as ends_at
    from ended e
    group by e.limit_name, e.per_tenant, e.tenant_id
  loop
    v_count := v_count + 1;
    for v_kind in select k.job_kind from mdm.aa_job_kind k where v_ended.limit_name in (k.job_kind, k.shared_limit) loop
      if v_ended.per_tenant then
        insert into mdm.aa_job_wake_up (name, tenant_id)
        values (mdm._tenant_limit(v_ended.tenant_id, v_kind), v_ended.tenant_id);
      end if;
      perform mdm._notify_runners(v_kind);
    end loop;
    perform mdm.write_audit('job_kind_changed', p_actor_principal_id, v_ended.tenant_id,
      case when exists (select from mdm.aa_job_kind k where k.job_kind = v_ended.limit_name)
        then 'job_kind' else 'shared_limit' end,
      v_ended.limit_name,
      jsonb_build_object('cool_down', 'ended', 'per_tenant', v_ended.per_tenant, 'planned_end', v_ended.ends_at));
  end loop;

  v_delays := mdm._end_refusal_delays(array(
    select r
    from mdm.aa_job_kind k
    cross join lateral mdm._delayed_refusals(k.job_kind, c_now) r
    where array[k.job_kind, k.shared_limit] && v_names
      and mdm._is_selected_scope(
        r.per_tenant, case when r.per_tenant then r.tenant_id end, p_per_tenant, p_tenant_id, v_bound)));
  if v_delays > 0 then
    perform mdm.write_audit('job_kind_changed', p_actor_principal_id, nullif(p_tenant_id, mdm._tenant_or_nil(null)),
      case when p_name = any (mdm._members_of(p_name)) then 'job_kind' else 'shared_limit' end, p_name,
      jsonb_build_object('delays_ended', v_delays));
  end if;
  return v_count;
end
$$;

comment on function mdm.end_cool_down(text, uuid, boolean, uuid) is
  'Ends the cool-downs of a shared limit, or of a kind and its shared limit, and returns how many. By default it ends '
  'all of them, and with p_tenant_id only that tenant''s. To end a single row of v_job_cool_down, pass its limit_name, '
  'tenant_id and per_tenant. A login that is bound to tenants ends only the cool-downs of those tenants. Pauses stay. '
  'It also ends the delays of the jobs that were refused repeatedly there, even if their cool-down is over. '
  'Each ended cool-down is audited as job_kind_changed. Errors: MJ003 unknown name; MJ007 the login is bound to other '
  'tenants.';
