-- The special values of lock keys and limits. The planner inlines these functions, so they can stand in index
-- conditions.
--
-- A "limit" is a lock key, a tenant's limit in a kind, or a kind's max_running. Its name is stored in
-- aa_job.limited_by, and starts with its scope: key, tenant or kind.

-- Returns the available_at of a parked job, a time that no claim reaches.
create or replace function mdm._parked()
returns timestamptz
language sql
immutable
parallel safe
as $$
  select 'infinity'::timestamptz;
$$;

-- Returns the limit name of a tenant's lock key, or NULL without a key.
create or replace function mdm._key_limit(p_tenant_id uuid, p_lock_key text)
returns text
language sql
immutable
parallel safe
as $$
  select 'key ' || coalesce(p_tenant_id::text, '') || ' ' || p_lock_key;
$$;

-- Returns the name of a tenant's limit in a kind.
create or replace function mdm._tenant_limit(p_tenant_id uuid, p_job_kind text)
returns text
language sql
immutable
parallel safe
as $$
  select 'tenant ' || coalesce(p_tenant_id::text, '') || ' ' || p_job_kind;
$$;

-- Returns the name of a kind's limit for all tenants together, such as its max_running.
create or replace function mdm._kind_limit(p_job_kind text)
returns text
language sql
immutable
parallel safe
as $$
  select 'kind ' || p_job_kind;
$$;

-- Returns the scope in a limit's name: key, tenant or kind, or job for a predecessor.
create or replace function mdm._limit_scope(p_limit text)
returns text
language sql
immutable
parallel safe
as $$
  select split_part(p_limit, ' ', 1);
$$;

-- Returns the number of slots that stands for "no concurrency limit".
-- A limit has this size if it was removed while jobs were parked for it, or if its jobs wait only for a rate, a shared
-- limit or a cool-down.
create or replace function mdm._unlimited()
returns int
language sql
immutable
parallel safe
as $$
  select 2147483647;
$$;

-- Returns which of the 1,024 rows of aa_job_lock for limits guards the limit with this name.
create or replace function mdm._lock_no(p_limit text)
returns int
language sql
immutable
parallel safe
as $$
  select hashtext(p_limit) & 1023;
$$;
