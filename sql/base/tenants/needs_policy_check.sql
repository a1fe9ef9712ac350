-- The quick half of require_visible_rows, for calls that are made for each row. No role is granted this.
-- With one snapshot for the whole transaction, the catalogs prove nothing.
create or replace function mdm.needs_policy_check(p_table regclass)
returns boolean
language sql
as $$
  select mdm._may_hide_rows(p_table)
    and not (current_setting('transaction_isolation') = 'read committed' and mdm._has_our_policy(p_table));
$$;

comment on function mdm.needs_policy_check(regclass) is
  'Returns false if the current role certainly reaches every row, and true if only mdm.require_visible_rows can tell. '
  'It takes no lock, so call it after your query of the table.';
