-- The pending and running jobs of a lock key. Callers tell them apart by claimed_at, because a condition on the status would lead the
-- planner to other indexes. The planner inlines this function.
create or replace function mdm._jobs_of_key(p_tenant_id uuid, p_lock_key text)
returns table (id bigint, claimed_at timestamptz, job_kind text, priority int, due_at timestamptz)
language sql
stable
parallel safe
as $$
  select j.id, j.claimed_at, j.job_kind, j.priority, coalesce(j.due_at, j.available_at)
  from mdm.aa_job j
  where j.lock_key = p_lock_key
    and coalesce(j.tenant_id, '00000000-0000-0000-0000-000000000000') = coalesce(p_tenant_id, '00000000-0000-0000-0000-000000000000')
    and j.completed_at is null;
$$;

comment on function mdm._jobs_of_key(uuid, text) is
  'The unfinished jobs of a tenant with this lock key. Private.';
