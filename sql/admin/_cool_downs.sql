-- Ends cool-downs for an operator. The rows stay with an earlier end, so that the jobs resume without a burst. The
-- delays of throttled jobs outlast their cool-downs, so they end even if none is in force. Writes aa_job_cool_down,
-- aa_job_wake_up, and what _end_throttling_delays writes.

-- Returns whether the arguments of end_cool_down, and the tenants of its login, select a scope.
create or replace function mdm._is_selected_scope(
  p_per_tenant boolean,
  p_tenant_id uuid,
  p_wanted_per_tenant boolean,
  p_wanted_tenant_id uuid,
  p_bound uuid[])
returns boolean
language sql
immutable
parallel safe
as $$
  select (p_bound is null or p_per_tenant and mdm._tenant_or_nil(p_tenant_id) = any (p_bound))
    and case
      when p_wanted_tenant_id is null and p_wanted_per_tenant is null then true
      else p_per_tenant = coalesce(p_wanted_per_tenant, true)
        and mdm._tenant_or_nil(p_tenant_id) = mdm._tenant_or_nil(p_wanted_tenant_id)
    end;
$$;

-- Returns whether the arguments of _end_cool_downs select a scope with this lock key (NULL = none).
-- p_per_tenant of end_cool_down names a single scope, which leaves out the lock keys within it. This function is
-- inlined, like _is_selected_scope.
create or replace function mdm._is_selected_key(p_lock_key text, p_wanted_per_tenant boolean, p_wanted_lock_key text)
returns boolean
language sql
immutable
parallel safe
as $$
  select (p_wanted_lock_key is null and p_wanted_per_tenant is null)
    or p_lock_key is not distinct from p_wanted_lock_key;
$$;

-- Does the work of end_cool_down, and with p_lock_key that of end_lock_key_cool_down.
create or replace function mdm._end_cool_downs(
  p_name text,
  p_tenant_id uuid,
  p_per_tenant boolean,
  p_lock_key text,
  p_actor_principal_id uuid)
returns int
language plpgsql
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
  v_bound := mdm.bound_tenants();
  v_names := coalesce(
    (select array[k.job_kind, k.shared_limit] from mdm.aa_job_kind k where k.job_kind = p_name),
    (select array[s.name] from mdm.aa_job_shared_limit s where s.name = p_name));
  if v_names is null then
    raise exception using errcode = 'MJ003',
      message = format('unknown job kind or shared limit %s', coalesce(quote_literal(p_name), 'NULL')),
      hint = 'Check the name in mdm.v_job_cool_down.';
  end if;
  if v_bound is not null and (not p_per_tenant or p_tenant_id <> all (v_bound)) then
    raise exception using errcode = 'MJ007',
      message = format('%s may end only the cool-downs of its own tenants', session_user),
      hint = mdm._binding_hint('Use a login that is not bound to tenants.');
  end if;

  for v_ended in
    with locked as materialized (
      select c.id, c.ends_at
      from mdm.aa_job_cool_down c
      where mdm._owner_in_name(c.limit_name) = any (v_names)
        and c.ends_at > c_now
        and mdm._is_selected_scope(c.per_tenant, c.tenant_id, p_per_tenant, p_tenant_id, v_bound)
        and mdm._is_selected_key(mdm._key_in_name(c.limit_name), p_per_tenant, p_lock_key)
      order by c.id
      for update),
    ended as (
      update mdm.aa_job_cool_down c
      set ends_at = c_now
      from locked l
      where c.id = l.id
      returning c.limit_name, c.per_tenant, c.tenant_id, l.ends_at)
    select mdm._owner_in_name(e.limit_name) as limit_name, mdm._key_in_name(e.limit_name) as lock_key, e.per_tenant,
      e.tenant_id, max(e.ends_at) as ends_at
    from ended e
    group by e.limit_name, e.per_tenant, e.tenant_id
  loop
    v_count := v_count + 1;
    for v_kind in select k.job_kind from mdm.aa_job_kind k where v_ended.limit_name in (k.job_kind, k.shared_limit) loop
      if v_ended.per_tenant then
        insert into mdm.aa_job_wake_up (name, tenant_id)
        values (
          coalesce(mdm._key_limit(v_ended.tenant_id, v_ended.lock_key), mdm._tenant_limit(v_ended.tenant_id, v_kind)),
          v_ended.tenant_id);
      end if;
      perform mdm._call_work_functions(array[v_kind], null);
      perform mdm._notify_runners(v_kind);
    end loop;
    perform mdm.write_audit('job_kind_changed', p_actor_principal_id, v_ended.tenant_id,
      case when exists (select from mdm.aa_job_kind k where k.job_kind = v_ended.limit_name)
        then 'job_kind' else 'shared_limit' end,
      v_ended.limit_name,
      jsonb_build_object('cool_down', 'ended', 'per_tenant', v_ended.per_tenant, 'lock_key', v_ended.lock_key,
        'planned_end', v_ended.ends_at));
  end loop;

  v_delays := mdm._end_throttling_delays(array(
    select r
    from mdm.aa_job_kind k
    cross join lateral mdm._throttling_delays(k.job_kind, c_now) r
    where array[k.job_kind, k.shared_limit] && v_names
      and mdm._is_selected_key(r.lock_key, p_per_tenant, p_lock_key)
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
