-- Facts that a job's own row does not hold. These functions only read.

-- Returns the newest job with an idempotency key, which is the key's newest generation, or NULLs if there is none.
-- There are two statements, because IS NOT DISTINCT FROM cannot use an index.
--
-- The planner settings are pinned here because some callers do not pin them, and all callers in a session share the
-- cached plan, even one made while the table was empty. JIT is off because the cost penalty of a disabled scan type
-- would trigger it.
create or replace function mdm._newest_of_key(
  p_tenant_id uuid,
  p_job_kind text,
  p_idempotency_key text,
  out o_id bigint,
  out o_key_no int,
  out o_status mdm.job_status)
returns record
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  if p_tenant_id is null then
    select j.id, j.key_no, j.status
    into o_id, o_key_no, o_status
    from mdm.aa_job j
    where j.tenant_id is null
      and j.job_kind = p_job_kind
      and j.idempotency_key = p_idempotency_key
    order by j.key_no desc
    limit 1;
  else
    select j.id, j.key_no, j.status
    into o_id, o_key_no, o_status
    from mdm.aa_job j
    where j.tenant_id = p_tenant_id
      and j.job_kind = p_job_kind
      and j.idempotency_key = p_idempotency_key
    order by j.key_no desc
    limit 1;
  end if;
end
$$;

-- Returns the failed attempts of a job.
-- The offset keeps the planner from choosing the index of all jobs' attempts. Inlined.
create or replace function mdm._attempts_of(p_job_id bigint)
returns table (saved_at timestamptz, value jsonb)
language sql
stable
parallel safe
as $$
  select o.saved_at, o.value
  from (select s.name, s.saved_at, s.value from mdm.aa_job_step s where s.job_id = p_job_id offset 0) o
  where mdm._is_attempt_step(o.name);
$$;

-- Returns whether the transaction is READ COMMITTED, so that each statement sees which jobs run and wait now.
-- A transaction at a stricter isolation level must neither admit nor wake jobs.
create or replace function mdm._is_read_committed()
returns boolean
language sql
stable
parallel safe
as $$
  select current_setting('transaction_isolation') = 'read committed';
$$;

-- Returns whether this transaction has written a row that it sees, given the row's xmin. Inlined.
-- The only uncommitted rows that it sees are its own. A savepoint has a later ID than its transaction. The ID of a
-- frozen row can seem to be in the future, which raises invalid_parameter_value.
create or replace function mdm._is_own_write(p_xmin xid)
returns boolean
language sql
as $$
  select (case when age(pg_current_xact_id_if_assigned()::xid) >= age(p_xmin) then pg_xact_status((
    pg_current_xact_id_if_assigned()::text::bigint + age(pg_current_xact_id_if_assigned()::xid) - age(p_xmin)
  )::text::xid8) end) is not distinct from 'in progress';
$$;
