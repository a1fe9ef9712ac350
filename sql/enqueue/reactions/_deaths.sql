-- What follows when a job dies or expires: its audit row, and a job of the kind that on_death names, the "reaction".
-- Every way to die calls _record_deaths, in the transaction that ends the job. Writes aa_job, aa_audit_log,
-- aa_job_step and aa_job_refused_reaction.

-- Returns the key under which a reaction's context holds the ID of the dead job.
create or replace function mdm._reaction_mark()
returns text
language sql
immutable
parallel safe
as $$
  select 'reaction_to';
$$;

-- Returns whether a job has stopped for a repair without a reaction, which is then due if the job is given up.
-- A job that stopped before version 0.17.0 has had its reaction, and its work must not be undone twice. The answer
-- stays the same when the job is cancelled, and a replay resets it.
create or replace function mdm._is_reaction_deferred(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return exists (
    select
    from mdm.aa_job_step s
    where s.job_id = p_job_id and s.name = 'jobrunner.needs_repair' and s.value = '"reaction deferred"');
end
$$;

-- Returns those of these jobs that get a reaction if they die or, with p_is_cancel, if they are given up unfinished.
-- A reaction's own death gets no reaction, or a kind that names itself would fill the queue. Inlined.
create or replace function mdm._reactions_due(p_job_ids bigint[], p_is_cancel boolean)
returns table (id bigint, tenant_id uuid, on_death text)
language sql
stable
parallel safe
as $$
  select j.id, j.tenant_id, k.on_death
  from mdm.aa_job j
  cross join lateral (
    select a.on_death, a.react_to_cancel from mdm.aa_job_kind a where a.job_kind = j.job_kind offset 0) k
  where j.id = any (p_job_ids)
    and j.context -> mdm._reaction_mark() is null
    and case when k.on_death is not null
      then not p_is_cancel or k.react_to_cancel or mdm._is_reaction_deferred(j.id) end;
$$;

-- Shortens a payload of over 1 MiB to its top-level values of up to 1 KiB. Returns a smaller payload as it is.
-- Redacting a huge payload could outlast a statement timeout, and the death would never be recorded. Its small values
-- are enough to say what the job was about.
create or replace function mdm._shortened_payload(p_payload jsonb)
returns jsonb
language plpgsql
immutable
parallel safe
as $$
declare
  c_whole_bytes constant int := 1024 * 1024;
  c_value_bytes constant int := 1024;
  c_values constant int := 1000;
begin
  if pg_column_size(p_payload || '{}') <= c_whole_bytes then
    return p_payload;
  end if;
  return (
    select coalesce(jsonb_object_agg(s.key, s.value), '{}')
    from (
      select e.key, e.value
      from jsonb_each(p_payload) e
      where octet_length(e.key) + pg_column_size(e.value) <= c_value_bytes
      limit c_values) s);
end
$$;

-- Builds the job that reacts to the death of job p_job_id, as an element of the list for enqueue_jobs.
create or replace function mdm._reaction_to(p_job_id bigint, p_cause text)
returns jsonb
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select jsonb_build_object(
      'job_kind', k.on_death,
      'tenant_id', j.tenant_id,
      'context', jsonb_build_object(mdm._reaction_mark(), j.id),
      'payload', jsonb_build_object('dead', jsonb_build_object(
        'id', j.id,
        'job_kind', j.job_kind,
        -- _redact may replace a whole payload with a note.
        'payload', case when jsonb_typeof(r.payload) = 'object' then r.payload else '{}' end,
        'error', coalesce(j.last_error, p_cause),
        'cause', case when p_cause = 'error' and j.last_error ^@ 'HandlerTimeout: ' then 'timeout' else p_cause end)
        -- Only a reaction that was refused before version 0.17.0 can be for a job that needs a repair.
        || case when p_cause = 'error' and mdm._needs_repair(j.id) then jsonb '{"needs_repair": true}' else '{}' end))
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    cross join lateral mdm._redact(mdm._shortened_payload(j.payload), k.redact, 0) r (payload)
    where j.id = p_job_id);
end
$$;

-- Enqueues the reactions to the given dead jobs, and saves those that are refused for _retry_reactions.
-- A reaction that is refused, as by a disabled kind, must not keep the death or the other reactions from being
-- recorded. All reactions are tried together first, and one by one only if that fails, because each try is a
-- subtransaction.
create or replace function mdm._enqueue_reactions(p_job_ids bigint[], p_cause text, p_actor_principal_id uuid)
returns void
language plpgsql
as $$
begin
  perform mdm._save_events(array_agg(p_job_ids[e.ord]), 'reaction', array_agg(e.job_id::text))
  from mdm.enqueue_jobs(
    (select jsonb_agg(mdm._reaction_to(d.id, p_cause)) from unnest(p_job_ids) d (id)), p_actor_principal_id) e;
exception
  -- The caller's next try will succeed, and then the reaction is not lost.
  when transaction_rollback or lock_not_available then
    raise;
  when others then
    if cardinality(p_job_ids) > 1 then
      perform mdm._enqueue_reactions(array[d.id], p_cause, p_actor_principal_id) from unnest(p_job_ids) d (id);
    else
      insert into mdm.aa_job_refused_reaction (job_id, job_kind, cause, refusal, refused_at)
      select j.id, j.job_kind, p_cause, replace(sqlerrm, ' (element 1 of p_jobs)', ''), clock_timestamp()
      from mdm.aa_job j
      where j.id = p_job_ids[1]
      on conflict (job_id) do nothing;
    end if;
end
$$;

-- Tries again to enqueue up to p_limit refused reactions of each kind. Returns whether another call is needed.
-- The current on_death counts, so that correcting a misspelled name delivers the reactions, and removing it drops them.
create or replace function mdm._retry_reactions(p_limit int)
returns boolean
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_kind record;
  v_ids bigint[];
  v_group record;
  v_has_more boolean := false;
begin
  for v_kind in
    select k.job_kind, k.on_death
    from mdm.aa_job_kind k
    where k.on_death is null
      or (select o.enabled from mdm.aa_job_kind o where o.job_kind = k.on_death)
  loop
    v_ids := array(
      select r.job_id
      from mdm.aa_job_refused_reaction r
      where r.job_kind = v_kind.job_kind
        -- The lock makes a replay wait, which would not see a row that is refused again. It also hides other tenants.
        and (select true from mdm.aa_job j where j.id = r.job_id for key share skip locked)
      order by r.refused_at
      limit p_limit
      for update skip locked);
    continue when v_ids = '{}';
    for v_group in
      with taken as (delete from mdm.aa_job_refused_reaction r where r.job_id = any (v_ids) returning r.job_id, r.cause)
      select t.cause, array_agg(t.job_id order by t.job_id) as ids
      from taken t
      where v_kind.on_death is not null
      group by t.cause
    loop
      perform mdm._enqueue_reactions(v_group.ids, v_group.cause, null);
    end loop;
    -- Reactions that are refused again are no reason to come back.
    v_has_more := v_has_more or (cardinality(v_ids) = p_limit
      and (select count(*) from mdm.aa_job_refused_reaction r where r.job_id = any (v_ids)) < p_limit);
  end loop;
  return v_has_more;
end
$$;

-- Audits the jobs that this transaction has just dead-lettered or expired, tells their parents and enqueues their
-- reactions. p_cause is error, crash or expired.
-- A stop for a repair gets no reaction, because a replay continues the job from work that it would have undone.
create or replace function mdm._record_deaths(p_job_ids bigint[], p_cause text, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_actor constant uuid := mdm._actor(p_actor_principal_id);
  v_reacting_ids bigint[];
begin
  with dead as materialized (
    select j.id, j.tenant_id, j.job_kind, j.last_error, j.attempts
    from mdm.aa_job j
    where j.id = any (p_job_ids)),
  audit as (
    insert into mdm.aa_audit_log (
      occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
    select clock_timestamp(), case p_cause when 'expired' then 'job_stop' else 'job_dlq' end::mdm.audit_action,
      (select mdm._audited(c_actor)), session_user, d.tenant_id, 'job', d.id::text,
      jsonb_build_object('job_kind', d.job_kind, 'last_error', d.last_error) || case p_cause
        when 'expired' then '{"status": "pending", "reason": "expired"}'
        else jsonb_build_object('attempts', d.attempts)
      end
    from dead d),
  stopped as (
    update mdm.aa_job_step s
    set value = '"reaction deferred"'
    where p_cause <> 'expired' and s.job_id = any (p_job_ids) and s.name = 'jobrunner.needs_repair'
    returning s.job_id)
  select array_agg(d.id order by d.id)
  into v_reacting_ids
  from mdm._reactions_due(p_job_ids, false) d
  where d.id not in (select s.job_id from stopped s);

  perform mdm._note_ends(p_job_ids);
  if v_reacting_ids is not null then
    perform mdm._enqueue_reactions(v_reacting_ids, p_cause, c_actor);
  end if;
  if p_cause = 'expired' then
    perform mdm._notify_celery(p_job_ids, c_actor);
  end if;
end
$$;

-- Enqueues the reactions to jobs that are being cancelled or discarded, if their kinds ask for one, or if a stop for a
-- repair has deferred it.
-- Pass only jobs that were unfinished, or had stopped for a repair and so were expected to go on. Any other dead job
-- has had its reaction.
create or replace function mdm._react_to_cancel(p_job_ids bigint[], p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_together constant int := 100;  -- they share one JSON value, and each can have a payload of 1 MiB
  c_ids constant bigint[] := array(select d.id from mdm._reactions_due(p_job_ids, true) d order by d.id);
begin
  for i in 1 .. cardinality(c_ids) by c_together loop
    perform mdm._enqueue_reactions(c_ids[i:i + c_together - 1], 'cancelled', mdm._actor(p_actor_principal_id));
  end loop;
  perform mdm._notify_celery(p_job_ids, mdm._actor(p_actor_principal_id));
end
$$;
