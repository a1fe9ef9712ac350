-- Array difference by hash, since a batch has thousands of ids.
create or replace function mdm._without(p_ids bigint[], p_but bigint[])
returns bigint[]
language plpgsql
immutable
parallel safe
as $$
begin
  if coalesce(cardinality(p_but), 0) = 0 then
    return p_ids;
  end if;
  return array(select i.id from unnest(p_ids) i (id) where i.id not in (select unnest(p_but)));
end
$$;

comment on function mdm._without(bigint[], bigint[]) is
  'The ids that are not in p_but. Private.';
