-- The filter of a function that changes many jobs: an empty one has to say that it means them all.
create or replace function mdm._read_bulk_filter(p_filter jsonb, p_keys text[])
returns jsonb
language plpgsql
as $$
declare
  v_filter jsonb := mdm._read_filter(p_filter, p_keys || '{all}');
begin
  -- every text contains the empty one, and a state alone is half of the table
  if v_filter - '{all,status}'::text[] in ('{}', '{"last_error": ""}') and v_filter -> 'all' is distinct from 'true' then
    perform mdm._raise('MJ006', 'the filter is empty', 'It would match every job.', 'Pass {"all": true} to select all jobs.');
  end if;
  return v_filter;
end
$$;

comment on function mdm._read_bulk_filter(jsonb, text[]) is
  'Like _read_filter, but raises MJ006 for an empty filter without {"all": true}. Private.';
