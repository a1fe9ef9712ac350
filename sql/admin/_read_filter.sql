-- A filter of jobs: its keys are known, its values can be read, and a tenant has become its id.
create or replace function mdm._read_filter(p_filter jsonb, p_keys text[])
returns jsonb
language plpgsql
as $$
declare
  v_filter jsonb := p_filter;
  v_unknown text;
  v_key text;
begin
  if jsonb_typeof(p_filter) is distinct from 'object' then
    perform mdm._raise('MJ005', 'p_filter is not a JSON object', null, 'Pass an object such as {"job_kind": "<kind>"}.');
  end if;
  select string_agg(quote_literal(f.key), ', ' order by f.key)
  into v_unknown
  from jsonb_object_keys(p_filter) f (key)
  where f.key <> all (p_keys);
  if v_unknown is not null then
    perform mdm._raise('MJ005', format('unknown filter key %s', v_unknown), null,
      format('The keys are %s.', array_to_string(p_keys, ', ')));
  end if;
  if p_filter ? 'tenant' then
    v_filter := p_filter - 'tenant' || jsonb_build_object('tenant_id',
      case when p_filter ->> 'tenant' is not null then mdm.find_tenant(p_filter ->> 'tenant') end);
  end if;
  foreach v_key in array array['completed_after', 'completed_before'] loop
    continue when not p_filter ? v_key;
    v_filter := v_filter || jsonb_build_object(v_key, mdm._parse_time(p_filter ->> v_key, v_key, true));
  end loop;
  -- reject invalid values here, not in the middle of a query
  perform (v_filter ->> 'tenant_id')::uuid, (v_filter ->> 'status')::mdm.job_status;
  return v_filter;
exception
  when data_exception then
    perform mdm._raise('MJ005', format('a value of the filter has the wrong type: %s', sqlerrm), null,
      'tenant_id must be a UUID or null, status a job status, and times ISO 8601 with an offset.');
    return null;
end
$$;

comment on function mdm._read_filter(jsonb, text[]) is
  'Validates a filter, and resolves its tenant name and times. Raises MJ005 if it is invalid. Private.';
