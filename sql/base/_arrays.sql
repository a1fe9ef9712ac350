-- Helpers for arrays of job ids.

-- Returns the IDs in p_ids that are not in p_excluded_ids.
-- NOT IN with a subquery compares by hash, which matters because a batch can have thousands of IDs.
create or replace function mdm._array_except(p_ids bigint[], p_excluded_ids bigint[])
returns bigint[]
language plpgsql
immutable
parallel safe
as $$
begin
  if coalesce(cardinality(p_excluded_ids), 0) = 0 then
    return p_ids;
  end if;
  return array(select i.id from unnest(p_ids) i (id) where i.id not in (select unnest(p_excluded_ids)));
end
$$;
