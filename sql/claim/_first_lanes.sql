-- Where a claim begins in every kind that it serves (and tenant): at the lanes of p_floor, or else at the first with a due job.
-- Kinds that are unregistered, paused or at their limit are left out; a login that is bound to tenants (as bound_tenants has it) claims for
-- these only.
create or replace function mdm._first_lanes(
  p_kinds text[],
  p_tenant_ids uuid[],
  p_floor jsonb,
  p_now timestamptz,
  out o_lanes mdm._lane[],
  out o_limited text[],
  out o_fair text[])
returns record
language plpgsql
as $$
declare
  v_tenant_ids uuid[] := mdm.bound_tenants();
  v_exact boolean := (p_floor ?& p_kinds) is not true;
  v_lanes mdm._lane[];
  v_special boolean;  -- a kind has limits or is fair
  v_more boolean;
begin
  if p_floor is not null then
    begin
      -- read whole before anything is filtered (offset 0): a malformed floor is refused whatever the claim serves; the tenants of a fair kind
      -- have not been served up to one time
      select array_agg((f.job_kind, null, f.priority, case when k.fair then '-infinity' else f.available_at end, true)::mdm._lane),
        bool_or(k.limited or k.fair)
      into o_lanes, v_special
      from (
        select e.key as job_kind, l.key::int as priority, coalesce(l.value, 'null')::timestamptz as available_at
        from jsonb_each(p_floor) e
        cross join lateral jsonb_each_text(e.value) l
        offset 0) f
      join mdm.aa_job_kind k on k.job_kind = f.job_kind
      where k.job_kind = any (p_kinds)
        and (k.paused_until is null or k.paused_until <= p_now)
        and (k.max_running is null or mdm._has_room(k.job_kind, k.max_running));
    exception
      when data_exception then
        perform mdm._raise('MJ005', format('p_floor is malformed: %s', sqlerrm), null,
          'Pass {"kind": {"priority": "timestamp with time zone"}}, or NULL for an exact scan.');
    end;
  end if;
  if v_exact then
    select array_agg((k.job_kind, null, -2147483649, null, false)::mdm._lane), bool_or(k.limited or k.fair)
    into v_lanes, v_more
    from mdm.aa_job_kind k
    where k.job_kind = any (p_kinds)
      and (k.paused_until is null or k.paused_until <= p_now)
      and (k.max_running is null or mdm._has_room(k.job_kind, k.max_running))
      and (p_floor ? k.job_kind) is not true;
    o_lanes := o_lanes || v_lanes;
    v_special := coalesce(v_special, false) or v_more;
  end if;
  o_lanes := coalesce(o_lanes, '{}');
  if v_special then
    select array_agg(k.job_kind) filter (where k.limited), array_agg(k.job_kind) filter (where k.fair)
    into o_limited, o_fair
    from mdm.aa_job_kind k
    where k.job_kind = any (p_kinds);
  end if;
  if v_tenant_ids is not null or p_tenant_ids is not null then
    o_lanes := array(
      select (l.job_kind, t.id, l.priority, l.available_at, l.floored)::mdm._lane
      from (
        select distinct u.id
        from unnest(coalesce(v_tenant_ids, p_tenant_ids)) u (id)
        where u.id = any (coalesce(p_tenant_ids, v_tenant_ids))) t
      cross join unnest(o_lanes) l);
  end if;
  if v_exact then
    o_lanes := mdm._next_lanes(o_lanes, p_now);
  end if;
end
$$;

comment on function mdm._first_lanes(text[], uuid[], jsonb, timestamptz) is
  'The lanes at which a claim begins: those of the floor, and of kinds without one the first with a due job; which kinds have limits, and which are fair. MJ005 unless p_floor is {kind: {priority: timestamptz}}. Private.';
