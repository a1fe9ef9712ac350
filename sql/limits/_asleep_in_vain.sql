-- Jobs that are put aside though it is their turn: what waits for a lock key or a limit that is free again, since a claim or an end was cut off
-- between the two, or came from a transaction that saw an older state. mdm._wake_jobs wakes them.
create or replace function mdm._asleep_in_vain()
returns setof bigint
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  return query
    select f.id
    from (
      select distinct on (w.limited_by, w.job_kind) w.id, w.available_at, w.limited_by, w.tenant_id, w.lock_key
      from mdm.aa_job w
      where w.due_at is not null
        and w.claimed_at is null
        and w.completed_at is null
      order by w.limited_by, w.job_kind, w.priority, w.due_at, w.id) f
    where f.available_at = 'infinity'
      and case
        when f.limited_by like 'key %' then f.id = any (mdm._next_of_key(f.tenant_id, f.lock_key, '{}', '{}'))
        else exists (select from mdm._tenant_slots(array[f.id]) t where t.free > 0)
      end;
end
$$;

comment on function mdm._asleep_in_vain() is 'The first of the jobs that wait for each lock key or limit, where that is free. Private.';
