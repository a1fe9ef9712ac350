-- Keeps at most one job for each lock key: the one whose turn it is, if the key is free. The others are parked. A job that shares its key
-- with no other job costs one index probe. The caller has locked the jobs and their keys.
create or replace function mdm._admit_by_key(p_ids bigint[], p_kinds text[])
returns bigint[]
language plpgsql
as $$
declare
  v_parked bigint[];
  v_had_slot bigint[];
  v_ahead bigint[];
  v_keys jsonb;
begin
  with shared as materialized (
    select mdm._limit_name('key', j.tenant_id, j.lock_key) as name, array_agg(j.id) as ids, array_agg(j.limited_by) as limits,
      mdm._next_of_key(j.tenant_id, j.lock_key, p_kinds, '{}') as next
    from mdm.aa_job j
    where j.id = any (p_ids)
      -- offset 0 keeps this a probe for each job instead of a join with all keys
      and (exists (select from mdm._jobs_of_key(j.tenant_id, j.lock_key) o where o.id <> j.id offset 0)
        or j.lock_key = any (array(select h.lock_key from mdm.aa_job_hold h where h.lock_key is not null)))
    group by j.tenant_id, j.lock_key)
  select array_agg(j.id), array_agg(j.id) filter (where j.limited_by like 'tenant %'),
    (select array_agg(n.id) from shared k cross join lateral unnest(k.next) n (id)),
    (select jsonb_object_agg(k.name, null::timestamptz) from shared k)
  into v_parked, v_had_slot, v_ahead, v_keys
  from shared s
  cross join lateral unnest(s.ids, s.limits) j (id, limited_by)
  where j.id is distinct from s.next[cardinality(s.next)];

  perform mdm._park_jobs(v_parked, 'key');
  -- the job that they wait behind must not be parked itself
  perform mdm._unpark_jobs(v_ahead, v_keys);
  if v_had_slot is not null then
    -- they were woken for a slot of their tenant, which now goes to another job
    perform mdm._wake_waiting(v_had_slot, false);
  end if;
  return mdm._without(p_ids, v_parked);
end
$$;

comment on function mdm._admit_by_key(bigint[], text[]) is
  'Those of the locked jobs that their lock keys allow to run; the others are parked. Private.';
