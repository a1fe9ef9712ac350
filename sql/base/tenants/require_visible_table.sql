-- Like mdm.require_visible_rows, but for any table, and for its caller. No role is granted this.
create or replace function mdm.require_visible_table(p_table regclass, p_commands text[])
returns void
language plpgsql
as $$
begin
  perform mdm._lock_and_check_policies(p_table, p_commands);
end
$$;

comment on function mdm.require_visible_table(regclass, text[]) is
  'Refuses if row-level security keeps the current role from any row of a table in these commands, such as select and '
  'update. Errors: MJ007 a policy hides rows.';
