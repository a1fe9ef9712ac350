-- The part of one JSON object that differs from another.
create or replace function mdm._changed_keys(p_new jsonb, p_old jsonb)
returns jsonb
language plpgsql
immutable
parallel safe
as $$
begin
  return (
    select coalesce(jsonb_object_agg(n.key, n.value), '{}')
    from jsonb_each(p_new) n
    where n.value is distinct from p_old -> n.key);
end
$$;

comment on function mdm._changed_keys(jsonb, jsonb) is
  'Returns the members of p_new that are missing or different in p_old. Private.';
