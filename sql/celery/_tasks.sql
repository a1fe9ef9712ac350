-- The kinds and jobs of Celery tasks. runner/jobrunner/celery/routing.py names the kinds.

-- Returns the kinds that can have Celery tasks.
create or replace function mdm._celery_kinds()
returns setof mdm.aa_job_kind
language sql
stable
parallel safe
as $$
  select k.* from mdm.aa_job_kind k where mdm._is_celery_task(k.redact, p_payload => null) is not false;
$$;

-- Returns the Celery kinds outside a namespace. NULL stands for the applications that have none.
-- A task or queue may have "::" in its own name, so only the caller's namespace and the recorded ones count.
create or replace function mdm._foreign_celery_kinds(p_namespace text)
returns text[]
language plpgsql
stable
parallel safe
as $$
declare
  c_namespaces constant text[] := array(
    select substring(a.name from '^([^:]+)::')
    from mdm.aa_job_declaration d
    cross join unnest(d.applications) a (name)
    union
    select p_namespace);
begin
  return array(
    select k.job_kind
    from mdm._celery_kinds() k
    left join unnest(c_namespaces) n (name) on n.name = substring(k.job_kind from '^(?:celery:)?([^:]+)::')
    where n.name is distinct from p_namespace);
end
$$;

-- Returns the first candidate that is registered, in its queue if it names one, and with the declared settings of the
-- kind declared_like if it names one.
-- A kind that was declared for a task's limits stays registered after the limits have gone, but nobody serves it.
create or replace function mdm._choose_celery_kind(p_candidates jsonb)
returns mdm.aa_job_kind
language plpgsql
stable
parallel safe
as $$
declare
  v_kind mdm.aa_job_kind;
  v_candidate jsonb;
begin
  for i in 0 .. jsonb_array_length(p_candidates) - 1 loop
    v_candidate := p_candidates -> i;
    select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = v_candidate ->> 'kind';
    continue when not found or v_kind.queue <> v_candidate ->> 'queue';
    if not v_candidate ? 'declared_like' then
      return v_kind;
    elsif (select d.settings from mdm.aa_job_declaration d where d.job_kind = v_kind.job_kind)
      = (select d.settings from mdm.aa_job_declaration d where d.job_kind = v_candidate ->> 'declared_like')
    then
      return v_kind;
    end if;
  end loop;
  return null;
end
$$;

-- Saves the tenants that the followers of a new job may have. Raises MJ007 if one of them names another.
-- A runner sends a task's followers with its own login, so it must know what the task's sender could have sent. A
-- producer can write anything into a payload, but no step. Without one, the job's own tenant is all that is allowed,
-- and a job without a tenant can only have come from a login that may do everything.
create or replace function mdm._note_celery_sender(p_job_id bigint, p_tenant_id uuid, p_followers jsonb)
returns void
language plpgsql
as $$
declare
  v_tenants uuid[] := mdm.bound_tenants();
  v_refused uuid;
begin
  if jsonb_typeof(p_followers -> 'within') = 'array' then
    v_tenants := array(
      select w.id::uuid
      from jsonb_array_elements_text(p_followers -> 'within') w (id)
      where coalesce(w.id::uuid = any (v_tenants), true));
  end if;
  select mdm._tenant_or_nil(f.id::uuid)
  into v_refused
  from jsonb_array_elements_text(p_followers -> 'tenants') f (id)
  where mdm._tenant_or_nil(f.id::uuid) <> all (v_tenants || mdm._tenant_or_nil(p_tenant_id))
    and v_tenants is not null;
  if found then
    raise exception using errcode = 'MJ007',
      message = format('a later task of the canvas is for tenant %s, which its sender may not use',
        v_refused),
      hint = 'Send the canvas with a login that is bound to all of its tenants, or to none.';
  end if;
  if v_tenants is distinct from (case when p_tenant_id is not null then array[p_tenant_id] end) then
    insert into mdm.aa_job_step (job_id, name, value)
    values (p_job_id, 'jobrunner.sender', jsonb_build_object('tenants', v_tenants));
  end if;
end
$$;
