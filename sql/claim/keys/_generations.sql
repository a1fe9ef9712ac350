-- Keeps the jobs of one idempotency key (its "generations") in order. A claim ends a job that has a newer generation,
-- and parks a job whose previous generation, its "predecessor", is still running. Writes aa_job.

-- Returns the newest generation of a key besides number p_key_no, leaving out the older ones that were cancelled.
-- A cancelled generation may never have started, so the one before it can still be running. Inlined.
create or replace function mdm._other_generation(p_tenant_id uuid, p_job_kind text, p_key text, p_key_no int)
returns table (id bigint, key_no int, status mdm.job_status, lock_key text)
language sql
stable
parallel safe
as $$
  -- One branch with a tenant and one without, as in _newest_of_key.
  (select o.id, o.key_no, o.status, o.lock_key
  from mdm.aa_job o
  where o.tenant_id = p_tenant_id
    and o.job_kind = p_job_kind
    and o.idempotency_key = p_key
    and (o.key_no > p_key_no or (o.key_no < p_key_no and o.status::text <> 'failed')) is true
  order by o.key_no desc
  limit 1)
  union all
  (select o.id, o.key_no, o.status, o.lock_key
  from mdm.aa_job o
  where p_tenant_id is null
    and o.tenant_id is null
    and o.job_kind = p_job_kind
    and o.idempotency_key = p_key
    and (o.key_no > p_key_no or (o.key_no < p_key_no and o.status::text <> 'failed')) is true
  order by o.tenant_id desc, o.key_no desc
  limit 1);
$$;

-- Returns the unfinished predecessor that a job must not run beside, or NULL if it has none.
-- A job that is half done (_is_half_done) resumes whatever other generations are doing, so it does not wait, and it
-- holds up its successor only while it runs. A lock key with one slot that both jobs have keeps them apart already.
create or replace function mdm._predecessor_of(p_job_id bigint)
returns bigint
language plpgsql
stable
parallel safe
as $$
begin
  return (
    with given as materialized (
      select j.tenant_id, j.job_kind, j.idempotency_key, j.key_no, j.lock_key from mdm.aa_job j where j.id = p_job_id)
    select o.id
    from given g
    cross join lateral mdm._other_generation(g.tenant_id, g.job_kind, g.idempotency_key, g.key_no) o
    where case
      when o.key_no > g.key_no or o.status not in ('pending', 'running') then false
      when o.lock_key = g.lock_key and mdm._max_running_on_key(mdm._current_key_rules(), g.job_kind) = 1 then false
      else not mdm._is_half_done(p_job_id) and (o.status = 'running' or not mdm._is_half_done(o.id))
    end);
end
$$;

-- Retires the superseded jobs among those that a claim has locked, parks those that must wait for their predecessor,
-- and returns the IDs of the others.
-- One probe for each job shows that neither applies, which is the usual case.
create or replace function mdm._set_aside_generations(p_job_ids bigint[])
returns bigint[]
language plpgsql
as $$
declare
  v_ids bigint[] := p_job_ids;
  v_older_ids bigint[];
  v_newer_ids bigint[];
  v_predecessor_ids bigint[];
  v_parked_ids bigint[];
begin
  -- Materialized, or the condition on the key could make the planner scan the whole index of keys.
  with given as materialized (
    select j.id, j.tenant_id, j.job_kind, j.idempotency_key, j.key_no
    from mdm.aa_job j
    where j.id = any (p_job_ids))
  select array_agg(g.id) filter (where o.key_no > g.key_no),
    array_agg(g.id) filter (where o.key_no < g.key_no and o.status in ('pending', 'running'))
  into v_older_ids, v_newer_ids
  from given g
  cross join lateral mdm._other_generation(g.tenant_id, g.job_kind, g.idempotency_key, g.key_no) o
  where g.idempotency_key is not null;

  if v_older_ids is not null then
    v_ids := mdm._array_except(v_ids, array(select mdm._retire_superseded(v_older_ids, null)));
  end if;
  if v_newer_ids is not null then
    v_predecessor_ids := array(select mdm._predecessor_of(n.id) from unnest(v_newer_ids) n (id));
    v_parked_ids := mdm._park_successors(v_newer_ids, v_predecessor_ids);
    v_ids := mdm._array_except(v_ids, v_parked_ids);
  end if;
  return v_ids;
end
$$;
