-- Moves an old function out of the way of its successor. It is renamed rather than dropped, because applications' views
-- and functions refer to it by oid. forwarders.sql and drop_superseded.sql find it by its comment.
create or replace procedure pg_temp.supersede(p_function regprocedure, p_rename boolean default true)
language plpgsql
as $$
declare
  c_name constant name := (select p.proname from pg_catalog.pg_proc p where p.oid = p_function);
  v_number int := 1;
begin
  if p_function is null then
    return;
  end if;
  execute format('comment on routine %s is %L', p_function, format('Superseded by mdm.%s.', c_name));
  if p_rename then
    while to_regproc(format('mdm.%s_v%s', c_name, v_number)) is not null loop
      v_number := v_number + 1;
    end loop;
    execute format('alter routine %s rename to %I', p_function, format('%s_v%s', c_name, v_number));
  end if;
end
$$;

grant execute on routine pg_temp.supersede to public;
