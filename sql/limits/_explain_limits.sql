-- Which lock key or limit keeps a pending job from running now.
create or replace function mdm._explain_limits(p_job mdm.aa_job)
returns table (reason text, detail text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select
      case
        when l.running < l.max_running then 'behind others'
        when l.name like 'key %' then 'lock key taken'
        else 'limit reached'
      end,
      case
        when l.running < l.max_running then 'jobs that wait for the same lock key or limit go first'
        when l.name like 'key %' then format('job %s runs with the lock key %s', h.id, p_job.lock_key)
        when l.name like 'kind %' then format('max_running of its kind is %s', l.max_running)
        else format('max_running of its tenant and kind is %s', l.max_running)
      end
    from (
      select o.name, o.max_running, mdm._count_running(p_job, o.name) as running
      from mdm._limits_of(p_job) o) l
    left join lateral (
      select j.id
      from mdm.aa_job j
      where l.name like 'key %'
        and j.lock_key = p_job.lock_key
        and j.tenant_id is not distinct from p_job.tenant_id
        and j.completed_at is null
        and j.claimed_at is not null
      union all
      select k.id
      from mdm._holds_of_key(p_job.tenant_id, p_job.lock_key) k
      limit 1) h on true
    where l.running >= l.max_running
      or (p_job.due_at is not null and p_job.limited_by = l.name);
end
$$;

comment on function mdm._explain_limits(mdm.aa_job) is 'Why a pending job has to wait for its lock key or a limit, in words; no row = it has not. Private.';
