-- Helpers for arrays of job ids.

-- The ids that are not in p_excluded_ids.
-- By hash, since a batch can have thousands of ids.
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
