-- Rejects a malformed search before it starts, so that a typo is not mistaken for "no such job".
create or replace function mdm._read_search(p_filter jsonb)
returns jsonb
language plpgsql
as $$
declare
  v_filter jsonb := mdm._parse_filter(coalesce(p_filter, '{}'), array[
    'text', 'idempotency_key', 'lock_key', 'payload', 'batch', 'delayed', 'job_kind', 'status', 'tenant', 'tenant_id',
    'completed_after', 'completed_before', 'last_error', 'similar_error']);
  v_key text;
begin
  foreach v_key in array array['text', 'idempotency_key', 'lock_key'] loop
    if jsonb_typeof(v_filter -> v_key) not in ('string', 'number') or v_filter ->> v_key = '' then
      perform mdm._raise('MJ005', format('%s must be a non-empty string', v_key), null,
        format('For example: {"%s": "order-4711"}.', v_key));
    end if;
  end loop;
  if v_filter ? 'batch' and coalesce(v_filter ->> 'batch', '') !~ '^[0-9]{1,18}$' then
    perform mdm._raise('MJ005', 'batch must be a job ID', null, 'Use the ID that mdm.enqueue_batch returned.');
  end if;
  if v_filter -> 'delayed' <> 'true' then
    perform mdm._raise('MJ005', 'delayed must be true', null, 'Omit it to include jobs that are due.');
  end if;
  if jsonb_typeof(v_filter -> 'payload') <> 'object'
    or v_filter @? 'strict $.payload.*.type() ? (@ == "object" || @ == "array" || @ == "null")'
  then
    perform mdm._raise('MJ005', 'payload must map field names to strings, numbers or booleans', null,
      'Use dots for nested fields, for example {"payload": {"order.id": 4711}}.');
  end if;
  return v_filter;
end
$$;

comment on function mdm._read_search(jsonb) is 'Validates a filter of search_jobs. Raises MJ005 if it is invalid. Private.';
