-- The rules about lock keys and limits. Where a limit was lowered more jobs may run than it allows, but none was claimed since.
create or replace function mdm._limit_violations()
returns table (name text, job_id bigint)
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
    select 'lock_key_held_twice', max(j.id)
    from mdm.aa_job j
    where j.lock_key is not null
      and j.completed_at is null
      and j.claimed_at is not null
    group by j.tenant_id, j.lock_key
    having count(*) > 1;
  return query
    select 'limit_exceeded', r.id
    from mdm.aa_job_kind k
    cross join lateral (
      select distinct on (j.tenant_id) j.id, j.claimed_at, j as job
      from mdm.aa_job j
      where j.status = 'running'
        and j.job_kind = k.job_kind
      order by j.tenant_id, j.claimed_at desc) r
    where k.limited
      -- a claim that was under way when the limit was set did not know of it
      and r.claimed_at > k.limits_set_at + interval '1 second'
      and exists (
        select
        from mdm._limits_of(r.job) l
        where l.name not like 'key %'
          and l.max_running < mdm._count_running(r.job, l.name));
  -- a job behind an earlier one of its key, whose runner has just left, is no violation: maintenance wakes it
  return query
    select 'asleep_in_vain', j.id
    from mdm.aa_job j
    where j.id = any (array(select mdm._asleep_in_vain()))
      and (j.limited_by not like 'key %' or j.id = (mdm._next_of_key(j.tenant_id, j.lock_key, '{}', '{}'))[1]);
end
$$;

comment on function mdm._limit_violations() is
  'Running jobs that are more than their lock key or a limit allows, and jobs that wait for one which is free. Private.';
