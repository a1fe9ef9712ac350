-- Parsing and validating the jobs that are to be enqueued.

-- Says why a job cannot be enqueued. Called only when it cannot: the hot path tests, this explains.
create or replace function mdm._refuse_enqueue(
  p_where text,
  p_job_kind text,
  p_payload jsonb,
  p_tenant_id uuid,
  p_idempotency_key text,
  p_on_conflict text,
  p_max_attempts int,
  p_available_at timestamptz,
  p_context jsonb,
  p_lock_key text)
returns void
language plpgsql
as $$
declare
  v_kind mdm.aa_job_kind;
  v_payload_bytes int := pg_column_size(p_payload || '{}');
begin
  select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = p_job_kind;
  if v_kind.job_kind is null then
    perform mdm._raise('MJ003', format('unknown job kind %s%s', coalesce(quote_literal(p_job_kind), 'NULL'), p_where),
      'No row of mdm.aa_job_kind has this name.',
      'Check the spelling, or register the kind: select mdm.set_job_kind(''name'', ''{}''); or, with its handler, jobrunner kinds --register.');
  elsif not v_kind.enabled then
    perform mdm._raise('MJ003', format('job kind %s is disabled%s', p_job_kind, p_where),
      'Queued jobs still run, but new ones are refused.',
      format('Enable it: select mdm.set_job_kind(%L, ''{"enabled": true}'');', p_job_kind));
  elsif jsonb_typeof(p_payload) <> 'object' then
    perform mdm._raise('MJ005', format('payload is a JSON %s, not an object%s', jsonb_typeof(p_payload), p_where),
      null, 'Wrap it: {"items": [...]}.');
  elsif v_payload_bytes > 16777216 then
    perform mdm._raise('MJ005', format('payload of %s bytes is too large%s', v_payload_bytes, p_where),
      'The limit is 16 MiB.', 'Store the data elsewhere and pass a reference to it.');
  elsif pg_column_size(p_context || '{}') > 65536 or octet_length(p_context::text) > 65536 then
    perform mdm._raise('MJ005', format('context is larger than 64 KiB%s', p_where),
      null, 'Put data in the payload. The context is for metadata such as traceparent.');
  elsif p_tenant_id is null and v_kind.tenant_required then
    perform mdm._raise('MJ005', format('job kind %s needs a tenant%s', p_job_kind, p_where),
      null, 'Pass p_tenant_id.');
  -- before the next: whether other tenants exist is none of a bound login's business
  elsif coalesce(p_tenant_id, '00000000-0000-0000-0000-000000000000'::uuid) <> all (mdm.bound_tenants()) then
    perform mdm._raise('MJ007', format('%s may not enqueue for %s%s', session_user, coalesce('tenant ' || p_tenant_id, 'the platform'), p_where),
      'mdm.aa_principal_tenant binds its principal to tenants. A login without a principal uses the one named unknown.',
      'Pass one of its tenants as p_tenant_id, or use another login.');
  elsif p_tenant_id is not null and not exists (select from mdm.aa_tenant t where t.id = p_tenant_id) then
    perform mdm._raise('MJ005', format('unknown tenant %s%s', p_tenant_id, p_where),
      'No row of mdm.aa_tenant has this id.', 'Check the id, or create the tenant first.');
  elsif octet_length(p_idempotency_key) not between 1 and 255 then
    perform mdm._raise('MJ005', format('idempotency key of %s bytes%s', octet_length(p_idempotency_key), p_where),
      'A key must have 1 to 255 bytes.', 'Hash a longer key, or pass NULL for no key.');
  elsif octet_length(p_lock_key) not between 1 and 255 then
    perform mdm._raise('MJ005', format('lock key of %s bytes%s', octet_length(p_lock_key), p_where),
      'A key must have 1 to 255 bytes.', 'Hash a longer key, or pass NULL for no key.');
  elsif p_on_conflict not in ('ignore', 'update') then
    perform mdm._raise('MJ005', format('on_conflict is %L%s', p_on_conflict, p_where),
      null, 'Use ignore or update.');
  elsif p_max_attempts < 1 then
    perform mdm._raise('MJ005', format('max_attempts is %s%s', p_max_attempts, p_where),
      null, 'Use 1 or more, or NULL for the default of the kind.');
  else
    perform mdm._raise('MJ005', format('available_at %s is out of range%s', p_available_at, p_where),
      'It must be between the years 1970 and 9999.', 'Pass NULL for "now".');
  end if;
end
$$;

comment on function mdm._refuse_enqueue(text, text, jsonb, uuid, text, text, int, timestamptz, jsonb, text) is
  'Raises MJ003, MJ005 or MJ007 that says why a job cannot be enqueued. Private.';

-- Parses and checks the array of enqueue_jobs; raises at the first element that is wrong, naming its place.
create or replace function mdm._parse_jobs(
  p_jobs jsonb, p_where text default ' (element %s of p_jobs)', out o_jobs mdm._job_request[], out o_lock_keys text[])
returns record
language plpgsql
as $$
declare
  c_max_jobs constant int := 500000;
  v_bad record;
  v_bound_tenants uuid[] := mdm.bound_tenants();
begin
  if jsonb_typeof(p_jobs) is distinct from 'array' then
    perform mdm._raise('MJ005', 'p_jobs is not a JSON array', format('It is %s.', coalesce('a JSON ' || jsonb_typeof(p_jobs), 'NULL')),
      'Pass [{"job_kind": "...", "payload": {...}}, ...].');
  end if;
  if jsonb_array_length(p_jobs) > c_max_jobs then
    perform mdm._raise('MJ005', format('p_jobs has %s jobs, the limit is %s', jsonb_array_length(p_jobs), c_max_jobs),
      null, 'Split them into several calls of about 10000 jobs; the calls can share a transaction.');
  end if;
  select e.ord, e.value, k.key
  into v_bad
  from jsonb_array_elements(p_jobs) with ordinality e (value, ord)
  left join lateral jsonb_object_keys(case when jsonb_typeof(e.value) = 'object' then e.value else '{}' end) k (key)
    on k.key not in ('job_kind', 'payload', 'tenant_id', 'idempotency_key', 'on_conflict', 'priority', 'available_at',
      'max_attempts', 'context', 'lock_key')
  where jsonb_typeof(e.value) <> 'object'
    or k.key is not null
  order by e.ord
  limit 1;
  if found then
    perform mdm._raise('MJ005',
      case when v_bad.key is null then 'a job is not an object' else format('unknown key %L', v_bad.key) end
        || format(p_where, v_bad.ord),
      null, 'The keys are the parameters of mdm.enqueue_job without p_.');
  end if;

  begin
    select coalesce(array_agg(
      -- as with the parameters: left out is the default, null in an update keeps what the row has (D6)
      (e.ord, r.job_kind, case when e.value ? 'payload' then r.payload else '{}' end, r.tenant_id, r.idempotency_key, coalesce(r.on_conflict, 'ignore'), r.priority,
        case when r.available_at is not null
          then mdm._parse_time(r.available_at, 'available_at' || format(p_where, e.ord), false) end,
        r.max_attempts, r.context)::mdm._job_request
      order by e.ord), '{}'),
      array_agg(r.lock_key order by e.ord)
    into o_jobs, o_lock_keys
    from jsonb_array_elements(p_jobs) with ordinality e (value, ord)
    cross join lateral jsonb_to_record(e.value) as r (
      job_kind text, payload jsonb, tenant_id uuid, idempotency_key text, on_conflict text, priority int, available_at text,
      max_attempts int, context jsonb, lock_key text);
  exception
    when data_exception then
      perform mdm._raise('MJ005', format('a value in p_jobs has the wrong type: %s', sqlerrm), null,
        'priority and max_attempts must be integers, tenant_id a UUID, and available_at ISO 8601 with an offset.');
  end;

  select r.*
  into v_bad
  -- unnested side by side: a subscript would walk the array from its start for every job
  from (select (u.job).*, u.lock_key from (select unnest(o_jobs) as job, unnest(o_lock_keys) as lock_key) u) r
  left join mdm.aa_job_kind k on k.job_kind = r.job_kind
  where k.job_kind is null
    or not k.enabled
    or (k.tenant_required and r.tenant_id is null)
    or coalesce(r.tenant_id, '00000000-0000-0000-0000-000000000000'::uuid) <> all (v_bound_tenants)
    or (r.tenant_id is not null and not exists (select from mdm.aa_tenant t where t.id = r.tenant_id))
    or jsonb_typeof(r.payload) <> 'object'
    or pg_column_size(r.payload || '{}') > 16777216
    or pg_column_size(r.context || '{}') > 65536
    or octet_length(r.context::text) > 65536
    or octet_length(r.idempotency_key) not between 1 and 255
    or octet_length(r.lock_key) not between 1 and 255
    or r.on_conflict not in ('ignore', 'update')
    or r.max_attempts < 1
    or r.available_at < '1970-01-01 00:00:00+00'
    or r.available_at >= '9999-12-31 00:00:00+00'
  order by r.ord
  limit 1;
  if found then
    perform mdm._refuse_enqueue(format(p_where, v_bad.ord), v_bad.job_kind, v_bad.payload, v_bad.tenant_id, v_bad.idempotency_key,
      v_bad.on_conflict, v_bad.max_attempts, v_bad.available_at, v_bad.context, v_bad.lock_key);
  end if;
end
$$;

comment on function mdm._parse_jobs(jsonb, text) is
  'Validates and returns the jobs of enqueue_jobs and their lock keys. Raises MJ003, MJ005 or MJ007 for the first '
  'invalid one; p_where formats its position. Private.';
