-- What the labels in ddm_entity_type_attribute.data_type mean. A platform's column may be an enum, so cast it to text.

-- Returns how values of a data type are read: text, number, integer, boolean, date, timestamp, json or unknown.
-- This is the only map of data type labels. Imports, the file reader and sortable indexes all follow it.
create or replace function mdm._conversion_of(p_data_type text)
returns text
language sql
immutable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select case
    when p_data_type in ('text', 'string', 'enum', 'reference') then 'text'
    when p_data_type in ('number', 'decimal') then 'number'
    when p_data_type in ('timestamp', 'datetime') then 'timestamp'
    when p_data_type in ('integer', 'boolean', 'date') then p_data_type
    -- The formats of the last three are the platform's own affair.
    when p_data_type in ('json', 'money', 'multi_enum', 'multi_reference') then 'json'
    else 'unknown'
  end;
$$;
