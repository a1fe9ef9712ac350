-- Finds jobs by key or payload. An index on payloads would slow down every enqueue and claim, so the search scans jobs
-- in chunks until its time is up, and then returns the position from which to continue. It is stable so that all
-- chunks share a snapshot: a job that is claimed during the search would otherwise move that position.
create or replace function mdm.search_jobs(
  p_filter jsonb default '{}',
  p_limit int default 50,
  p_before jsonb default null,
  p_budget interval default '2 seconds')
returns table (
  job_id bigint,
  job_kind text,
  tenant_id uuid,
  tenant_name text,
  status mdm.job_status,
  at timestamptz,
  duration interval,
  attempts int,
  max_attempts int,
  idempotency_key text,
  lock_key text,
  arguments text,
  last_error text,
  key jsonb)
language plpgsql
stable
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  c_chunk_rows constant int := 1000;
  c_overrun constant interval := interval '1 second';  -- after this, a chunk of large payloads is cut short
  v_limit int := coalesce(p_limit, 50);
  v_budget interval := coalesce(p_budget, '2 seconds');
  v_filter jsonb := mdm._read_search(p_filter);
  v_text text := v_filter ->> 'text';
  v_values jsonb := jsonb_build_object('text', v_text, 'number',
    case when v_text ~ '^-?(0|[1-9][0-9]{0,99})([.][0-9]{1,99})?$' then v_text::jsonb else to_jsonb(v_text) end);
  v_ended boolean := v_filter ->> 'status' in ('done', 'dlq', 'failed') and not v_filter ?| '{batch,idempotency_key}';
  v_before jsonb := p_before;
  v_rows int := least(v_limit, c_chunk_rows);
  v_found int := 0;
  v_deadline timestamptz;
  v_ids bigint[];
  v_job record;
begin
  perform mdm._check_limit(p_limit, 'Use p_before to read more jobs page by page.');
  if v_budget not between interval '0' and interval '1 minute' then
    perform mdm._raise('MJ005', format('p_budget must be between 0 and 1 minute, got %s', p_budget), null,
      'Use p_before to continue a search that ran out of time.');
  end if;
  v_deadline := clock_timestamp() + v_budget;
  if v_ended and v_filter ->> 'completed_before' is not null then
    v_before := coalesce(p_before, jsonb_build_array(0, v_filter -> 'completed_before', 0));
  end if;

  loop
    v_ids := mdm._search_candidates(v_filter, v_before, v_rows);
    for v_job in
      select j.id, j.job_kind, j.tenant_id, j.status, j.priority, j.due_at, j.claimed_at, j.completed_at, j.attempts,
        j.max_attempts, j.idempotency_key, j.lock_key, j.payload, j.last_error, k.redact,
        coalesce(j.completed_at, j.claimed_at, j.available_at) as at,
        j.fits_filter
          and (not v_filter ? 'idempotency_key' or j.idempotency_key is not distinct from v_filter ->> 'idempotency_key')
          and (not v_filter ? 'delayed'
            or (j.status = 'pending' and j.available_at > statement_timestamp() and j.available_at < 'infinity'))
          and (not v_filter ? 'lock_key' or j.lock_key is not distinct from v_filter ->> 'lock_key')
          and (not v_filter ? 'payload' or not exists (
            select
            from jsonb_each_text(v_filter -> 'payload') f
            where not mdm._payload_has_field(j.payload, string_to_array(f.key, '.'), f.value, k.redact)))
          and (v_text is null
            or strpos(j.idempotency_key, v_text) > 0
            or strpos(j.lock_key, v_text) > 0
            or mdm._payload_has_value(j.payload, v_values, k.redact)) as matches
      from unnest(v_ids) with ordinality c (id, place)
      -- Outer joins keep the candidates' order without a sort, so the loop can stop early.
      left join lateral (
        select j.*, mdm._matches_filter(j, v_filter) as fits_filter
        from mdm.aa_job j
        where j.id = c.id
        offset 0) j on true  -- one probe each, whatever the statistics say
      left join mdm.aa_job_kind k on k.job_kind = j.job_kind
      order by c.place
    loop
      continue when v_job.id is null;
      v_before := jsonb_build_array(v_job.priority, v_job.at, v_job.id);
      if v_job.matches then
        return query
          select v_job.id, v_job.job_kind, v_job.tenant_id,
            (select t.name from mdm.aa_tenant t where t.id = v_job.tenant_id), v_job.status,
            case when v_job.status = 'pending' then coalesce(v_job.due_at, v_job.at) else v_job.at end,
            coalesce(v_job.completed_at, clock_timestamp()) - v_job.claimed_at, v_job.attempts, v_job.max_attempts,
            v_job.idempotency_key, v_job.lock_key, mdm._payload_preview(v_job.payload, v_job.redact), v_job.last_error,
            v_before;
        v_found := v_found + 1;
      end if;
      if v_found = v_limit or (v_ended and v_job.at < (v_filter ->> 'completed_after')::timestamptz) then
        return;
      elsif clock_timestamp() > v_deadline + c_overrun then
        key := v_before;
        return next;
        return;
      end if;
    end loop;
    if cardinality(v_ids) < v_rows then
      return;
    elsif v_filter ? 'batch' then
      v_before := jsonb_build_array(0, null, v_ids[v_rows]);  -- a batch still lists its deleted jobs
    end if;
    exit when v_rows = c_chunk_rows and clock_timestamp() > v_deadline;
    v_rows := c_chunk_rows;
  end loop;
  key := v_before;
  return next;
exception
  when data_exception then
    perform mdm._raise('MJ005', format('invalid p_before: %s', sqlerrm), null,
      'Pass the key of the previous page''s last row.');
end
$$;

comment on function mdm.search_jobs(jsonb, int, jsonb, interval) is
  'Returns up to p_limit (1 to 10,000) jobs that match every key of p_filter, with the start of their redacted arguments and the duration of their last attempt. Takes the filter keys of list_jobs, and: idempotency_key (exact, uses an index); lock_key (exact); payload (fields compared as text, with dots for nesting, such as {"order.id": 4711}); text (part of either key, or a whole payload value); batch (a callback_id from job_batch); delayed (true for pending jobs that are not yet due). Redacted values never match. Jobs are ordered as in list_jobs, or newest first with idempotency_key or batch. The search stops after about p_budget (at most 1 minute); a final row without job_id then means that more jobs remain. To continue, pass the last row''s key as p_before. Raises MJ005 for an invalid argument.';
