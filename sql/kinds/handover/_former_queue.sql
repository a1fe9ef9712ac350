-- The job table of a platform's former queue.

-- Locks that table against writers. Errors: MJ005 it is our table, MJ007 the caller cannot see all jobs.
create or replace function mdm._lock_former_queue(p_table regclass)
returns void
language plpgsql
as $$
begin
  if p_table is null or p_table = 'mdm.aa_job'::regclass then
    raise exception using errcode = 'MJ005', message = 'p_table must be the job table of your former queue',
      hint = 'Pass the name that you gave it, such as mdm.platform_aa_job.';
  elsif mdm.bound_tenants() is not null then
    raise exception using errcode = 'MJ007', message = format('%s sees only the jobs of some tenants', session_user),
      hint = 'Use the installer''s login, in a session that acts for no tenant.';
  end if;
  execute format('lock table %s in exclusive mode', p_table);
  perform mdm.require_visible_table(p_table, '{select, insert, update}');
end
$$;

-- Returns the kinds whose jobs follow from the platform's tables, or from maintenance, so that none has to move.
create or replace function mdm._derived_kinds()
returns text[]
language sql
immutable
parallel safe
as $$
  select '{bulk_import, reindex, virus_scan, index_sync, gin_backfill, outbox_dispatch, cleanup_jobs}'::text[];
$$;

-- Returns the query for the jobs of that table that matter, oldest first. Its parameter begins the last_error of the
-- rows that an earlier call has closed.
-- A platform may have used a key again. Only a key's newest generation runs, so that must be the waiting job, and any
-- other waiting job gives the key up. is_taken says that one of our jobs has the key already.
create or replace function mdm._former_jobs_query(p_table regclass, p_payload text)
returns text
language sql
stable
parallel safe
as $$
  -- created_at is unqualified on purpose: where the table has no such column, it refers to the outer row.
  select format($query$
    select o.*, k.job_kind is not null and k.job_kind <> all (mdm._derived_kinds()) as can_move,
      row_number() over same_key - 1 as key_no,
      o.status = 'pending' and lead(o.status, 1, '') over same_key = 'pending' as has_newer,
      t.job_kind is not null as is_taken
    from (select null::timestamptz) absent (created_at)
    cross join lateral (
      select id::text, tenant_id::uuid, job_kind::text, replace(status::text, 'running', 'pending') as status,
        priority::int, attempts::int, max_attempts::int, available_at::timestamptz, completed_at::timestamptz,
        last_error::text, nullif(idempotency_key::text, '') as idempotency_key,
        coalesce(created_at, available_at, now()) as created_at,
        case when status::text = 'done' or job_kind::text = any (mdm._derived_kinds()) then '{}' else (%s
          )::jsonb end as payload
      from %s) o
    left join mdm.aa_job_kind k on k.job_kind = o.job_kind
    left join (select distinct tenant_id, job_kind, idempotency_key from mdm.aa_job where idempotency_key is not null) t
      on (concat(t.tenant_id), t.job_kind, t.idempotency_key) = (concat(o.tenant_id), o.job_kind, o.idempotency_key)
    -- A done job matters only for its key, and only for as long as we would have kept it.
    where o.status <> 'done'
      or octet_length(o.idempotency_key) <= 255
        and starts_with(o.last_error, $1) is not true
        and (k.retention_done >= '0' and coalesce(o.completed_at, o.created_at) < now() - k.retention_done) is not true
    window same_key as (
      partition by o.tenant_id, o.job_kind, o.idempotency_key order by o.status = 'pending', o.created_at, o.id)
    order by o.created_at, o.id
  $query$, p_payload, p_table);
$$;
