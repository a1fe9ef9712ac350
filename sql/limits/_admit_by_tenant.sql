-- Gives the free slots of each tenant limit to the first jobs in claim order, whether they are in this batch or already waiting. The rest
-- of the batch is parked. The caller has locked the jobs and their limits.
create or replace function mdm._admit_by_tenant(p_ids bigint[])
returns bigint[]
language plpgsql
as $$
declare
  v_limited bigint[];
  v_next bigint[];
  v_names jsonb;
  v_parked bigint[];
begin
  with slots as materialized (
    select t.name, t.free, t.ids
    from mdm._tenant_slots(p_ids) t)
  select array(select unnest(t.ids) from slots t), array_agg(n.id), jsonb_object_agg(s.name, null::timestamptz)
  into v_limited, v_next, v_names
  from slots s
  cross join lateral (
    select w.id, w.priority, w.due_at
    from mdm._waiting_jobs(s.name, s.free) w
    union
    select j.id, j.priority, coalesce(j.due_at, j.available_at)
    from mdm.aa_job j
    where j.id = any (s.ids)
    order by priority, due_at, id
    limit s.free) n;

  v_parked := mdm._without(v_limited, v_next);
  if v_parked <> '{}' then
    perform mdm._park_jobs(v_parked, 'tenant');
    -- the jobs that they wait behind must not be parked themselves
    perform mdm._unpark_jobs(v_next, v_names);
  end if;
  return mdm._without(p_ids, v_parked);
end
$$;

comment on function mdm._admit_by_tenant(bigint[]) is
  'Those of the locked jobs that their tenant limits allow to run; the others are parked. Private.';
