-- Every function and view that relies on a platform's table calls this before it draws a conclusion from the rows.
-- Views call it with their reader's privileges, which is why everybody may.
--
-- If no policy lets us read a table, the planner drops a query or inner join on it, with all its conditions. So a view
-- of such a table makes this call in a branch of a UNION ALL that returns no row:
--
--   - The branch comes first, so that a reader's LIMIT cannot end the query before it.
--   - It has OFFSET 0, or the planner would drop it because the reader's filter is false for its NULLs.
--   - The union is a subquery. At the top of a view, the planner would flatten it and lose the security barrier.
--   - It takes its NULLs from an outer join. A NULL of the table's row type would keep the platform from rewriting
--     that table, as for a new column with a volatile default.
create or replace function mdm.require_visible_rows(
  p_select text[] default null,
  p_insert text[] default null,
  p_update text[] default null,
  p_delete text[] default null)
returns boolean
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_read constant text[] := p_select || p_update || p_delete;
  v_checked text[] := array[]::text[];
  v_table text;
begin
  foreach v_table in array coalesce(c_read || p_insert, '{}') loop
    continue when v_table = any (v_checked);
    v_checked := v_checked || v_table;
    perform mdm._lock_and_check_policies(format('mdm.%I', v_table)::regclass, array_remove(array[
      case when v_table = any (c_read) then 'select' end,
      case when v_table = any (p_insert) then 'insert' end,
      case when v_table = any (p_update) then 'update' end,
      case when v_table = any (p_delete) then 'delete' end], null));
  end loop;
  return true;
end
$$;

comment on function mdm.require_visible_rows(text[], text[], text[], text[]) is
  'Returns true, unless row-level security keeps mdm_owner from any row of these tables of schema mdm, in the command '
  'that each parameter names. Updating and deleting include selecting; locking rows counts as updating. The policies '
  'cannot change until the transaction ends. Call it in your own functions that run as mdm_owner and use the '
  'platform''s tables. Errors: MJ007 a policy hides rows, and the hint has the policy to add.';
