-- Tells Celery of a cancelled task. Only a runner can write to the application's result backend and fail a chord, so
-- each cancellation becomes a job, a "notice", which runner/jobrunner/celery/cancellation.py handles.
-- Writes aa_job and aa_job_step.

-- Returns the kinds of the notices. Each namespace has one.
create or replace function mdm._celery_notice_kinds()
returns setof mdm.aa_job_kind
language sql
stable
parallel safe
as $$
  select k.*
  from mdm.aa_job_kind k
  where k.job_kind = 'celery:celery.cancelled' or k.job_kind like 'celery:%::celery.cancelled';
$$;

-- Returns the Celery tasks among these jobs, each with the one of p_kinds that its notice gets. Inlined.
-- A task may have "::" in its own name, so a prefix is a namespace only if that has a kind.
create or replace function mdm._celery_notices(p_job_ids bigint[], p_kinds text[])
returns table (id bigint, tenant_id uuid, kind text)
language sql
stable
parallel safe
as $$
  select j.id, j.tenant_id, c.kind
  from mdm.aa_job j
  cross join concat('celery:', substring(j.job_kind from '^(?:celery:)?([^:]+::)'), 'celery.cancelled') n (own_kind)
  cross join lateral (
    select case when n.own_kind = any (p_kinds) then n.own_kind else 'celery:celery.cancelled' end) c (kind)
  where p_kinds <> '{}'
    and j.id = any (p_job_ids)
    and c.kind = any (p_kinds)
    and (select mdm._is_celery_task(k.redact, j.payload) from mdm.aa_job_kind k where k.job_kind = j.job_kind);
$$;

-- Enqueues a notice for each Celery task among jobs that were unfinished, and are being cancelled or discarded.
-- A notice gets a copy of all that it needs, because a discard deletes the job.
create or replace function mdm._notify_celery(p_job_ids bigint[], p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_kinds constant text[] := array(select k.job_kind from mdm._celery_notice_kinds() k where k.enabled);
  v_group record;
begin
  if c_kinds = '{}' then
    return;
  end if;
  for v_group in
    select n.tenant_id, n.kind, array_agg(n.id) as ids from mdm._celery_notices(p_job_ids, c_kinds) n group by 1, 2
  loop
    begin
      with notices as materialized (
        select j.id as cancelled_id, mdm.enqueue_job(
          p_job_kind => v_group.kind,
          p_payload => jsonb_build_object('name', j.payload -> 'task', 'call', j.payload -> 'message'),
          p_tenant_id => j.tenant_id,
          p_context => jsonb_build_object(mdm._reaction_mark(), j.id, 'lease_no', j.lease_no),
          p_actor_principal_id => p_actor_principal_id) as id
        from mdm.aa_job j
        where j.id = any (v_group.ids))
      insert into mdm.aa_job_step (job_id, name, value)
      select n.id, s.name, s.value
      from notices n
      cross join lateral (
        select s.name, s.value
        from mdm.aa_job_step s
        where s.job_id = n.cancelled_id and s.name = 'jobrunner.sender'
        limit 1) s;
    exception
      when sqlstate 'MJ005' or sqlstate 'MJ007' then  -- such as a deleted tenant, whose jobs must stay cancellable
        raise warning 'Celery is not told of % cancelled tasks: %', cardinality(v_group.ids), sqlerrm;
    end;
  end loop;
end
$$;
