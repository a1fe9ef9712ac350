-- Enqueueing the job in which a workflow continues, with the right idempotency key.
--
-- A key is unique only within a kind, so in another kind it may belong to unrelated work. The successor then goes
-- without the key, and remembers it in a step: see _dropped_key.

-- Enqueues the successor of a locked job, and returns its ID, or that of an existing job that takes its place.
-- This function is for a successor that keeps both the kind and the idempotency key of p_job, names a key itself, or
-- has none. _enqueue_with_key_if_free handles the others.
create or replace function mdm._enqueue_successor(
  p_job mdm.aa_job,
  p_next jsonb,
  p_actor_principal_id uuid,
  out o_job_id bigint,
  out o_is_new boolean)
returns record
language plpgsql
as $$
declare
  c_update constant jsonb := '{"on_conflict": "update"}'::jsonb;
  c_has_same_key constant boolean := p_next ->> 'idempotency_key' = p_job.idempotency_key;
begin
  select e.job_id, e.outcome = 'inserted'
  into o_job_id, o_is_new
  from mdm.enqueue_jobs(
    jsonb_build_array(case when c_has_same_key then p_next || c_update else p_next end), p_actor_principal_id) e;
  -- Under ignore_while_unfinished, the key of an earlier job of this workflow leads to this very job.
  if o_job_id = p_job.id then
    select e.job_id, e.outcome = 'inserted'
    into o_job_id, o_is_new
    from mdm.enqueue_jobs(jsonb_build_array(p_next || c_update), p_actor_principal_id) e;
  end if;
  -- An update may have given the key a newer job, with newer arguments. Only the enqueue can tell, because it waits
  -- for one that has not committed.
  if c_has_same_key
    and p_next ->> 'job_kind' = p_job.job_kind
    and (not o_is_new or (select j.key_no from mdm.aa_job j where j.id = o_job_id) > p_job.key_no + 1)
  then
    raise exception using errcode = 'MJ999', message = 'the key has a newer job';
  end if;
exception
  when sqlstate 'MJ999' then
    o_job_id := (mdm._newest_of_key(p_job.tenant_id, p_job.job_kind, p_job.idempotency_key)).o_id;
    o_is_new := false;
end
$$;

-- Enqueues the successor of a locked job with the inherited idempotency key p_key, or without a key if another workflow
-- holds p_key in the successor's kind.
-- A workflow holds the keys of all its jobs until it is done, because a newer job with one of those keys would
-- supersede it. Another transaction may be taking the key at this moment. Only the enqueue can tell, because it waits
-- for that transaction. The enqueue is then rolled back, and the next round of the loop sees the new holder.
create or replace function mdm._enqueue_with_key_if_free(
  p_job mdm.aa_job,
  p_next jsonb,
  p_key text,
  p_actor_principal_id uuid,
  out o_job_id bigint,
  out o_is_new boolean)
returns record
language plpgsql
as $$
declare
  v_holder record;
begin
  loop
    v_holder := mdm._newest_of_key(p_job.tenant_id, p_next ->> 'job_kind', p_key);
    exit when mdm._first_job(v_holder.o_id) <> mdm._first_job(p_job.id)
      and (select j.status <> 'done' from mdm.aa_job j where j.id = (select mdm._latest_job(v_holder.o_id)));
    begin
      select e.job_id, e.outcome = 'inserted'
      into o_job_id, o_is_new
      from mdm.enqueue_jobs(
        jsonb_build_array(p_next || jsonb_build_object('idempotency_key', p_key, 'on_conflict', 'update')),
        p_actor_principal_id) e;
      if o_job_id = v_holder.o_id  -- this job has continued before, and the successor is updated
        or (o_is_new and (select j.key_no from mdm.aa_job j where j.id = o_job_id) = coalesce(v_holder.o_key_no + 1, 0))
      then
        return;
      end if;
      raise exception using errcode = 'MJ999', message = 'the key has a new holder';
    exception
      when sqlstate 'MJ999' then
        continue;
    end;
  end loop;

  select e.job_id, true
  into o_job_id, o_is_new
  from mdm.enqueue_jobs(jsonb_build_array(p_next - '{on_conflict, max_wait}'::text[]), p_actor_principal_id) e;
  insert into mdm.aa_job_step (job_id, name, value) values (o_job_id, 'jobrunner.dropped_key', to_jsonb(p_key));
end
$$;
