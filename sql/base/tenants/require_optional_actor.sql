-- Called for an audit row that has no actor. Like require_visible_rows, it can fail any function that writes one.
create or replace function mdm.require_optional_actor()
returns uuid
language plpgsql
stable
parallel safe
as $$
declare
  v_missing record;
begin
  for v_missing in select m.o_problem, m.o_remedy from mdm._missing_principal() m loop
    raise exception using errcode = 'MJ007', message = v_missing.o_problem, hint = v_missing.o_remedy;
  end loop;
  return null;
end
$$;

comment on function mdm.require_optional_actor() is
  'Returns NULL as the actor of an audit row. Raises MJ007 if the audit log demands an actor, and the principal '
  'unknown is missing.';
