-- Finds out whether row-level security keeps us from rows of the platform's tables. To a query, such a table merely
-- looks smaller: it has no suppressed address, no binding to a tenant, no attachment to scan.

-- The query comes from setup/obstacles/hidden_rows.sql, because the installer needs it before any function exists.
do $do$
begin
  execute format($function$
-- Returns what keeps a role from some rows of a table or view in these commands, with the remedy.
create or replace function mdm._hiding_policies(p_table regclass, p_role name, p_commands text[])
returns table (o_problem text, o_remedy text)
language plpgsql
stable
parallel safe
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  return query %s;
end
$$;
  $function$, replace(current_setting('mdm.hidden_rows_query'), chr(13), ''));
end
$do$;

-- Returns false if no policy applies to the current role in this table, and true if one might.
-- A plain job must not pay for a query of the catalogs, so this function is inlined, and reads only the server's
-- caches. A relation that has neither a file nor partitions may be a view.
create or replace function mdm._may_hide_rows(p_table regclass)
returns boolean
language sql
stable
parallel safe
as $$
  select row_security_active(p_table) or (pg_relation_filenode(p_table) is null and pg_partition_root(p_table) is null);
$$;

-- Returns true if a policy lets the current role do anything in this table, and false if that is unknown.
-- This function is a shortcut for the usual case, and much faster than the full check in _hiding_policies: the table
-- has a policy for all commands whose expressions are `true`, and no restrictive policy applies.
-- It is volatile, so that it sees a change that a stable caller has waited for.
create or replace function mdm._has_our_policy(p_table regclass)
returns boolean
language plpgsql
as $$
declare
  v_policy record;
  v_role oid;
  v_is_open boolean := false;
begin
  -- This runs for each row that the application writes, and a query with aggregates and a subquery costs more to start.
  for v_policy in
    select p.polpermissive, p.polroles, p.polcmd, p.polqual, p.polwithcheck
    from pg_catalog.pg_policy p
    where p.polrelid = p_table
  loop
    foreach v_role in array v_policy.polroles loop
      continue when v_role <> 0 and not pg_has_role(v_role, 'usage');
      if not v_policy.polpermissive then
        return false;
      -- Printing an expression is slow, so first look at the stored form, which shows whether it is a constant.
      elsif v_policy.polcmd = '*' and starts_with(v_policy.polqual::text, '{CONST') then
        v_is_open := v_is_open or (pg_get_expr(v_policy.polqual, 0) = 'true'
          and coalesce(pg_get_expr(v_policy.polwithcheck, p_table) = 'true', true));
      end if;
    end loop;
  end loop;
  return v_is_open;
end
$$;

-- Locks a table so that its policies cannot change, and raises MJ007 if they keep the current role from any row in the
-- commands p_commands.
-- Changing a policy takes an exclusive lock on the table. So after this lock, the answer holds until the transaction
-- ends. The function is volatile, so that it sees a change that it has waited for.
create or replace function mdm._lock_and_check_policies(p_table regclass, p_commands text[])
returns void
language plpgsql
as $$
declare
  c_is_table constant boolean := (select c.relkind in ('r', 'p') from pg_catalog.pg_class c where c.oid = p_table);
  v_problems text;
  v_remedies text;
  v_plan text;
begin
  -- A query would lock all of a table's indexes too, and LOCK is not for every kind of relation.
  execute format(
    case when c_is_table then 'lock table only %s in access share mode' else 'select from %s where false' end, p_table);
  if not mdm._may_hide_rows(p_table) then
    return;
  end if;
  if not mdm._has_our_policy(p_table) then
    select string_agg(h.o_problem, ', and ' order by h.o_problem), string_agg(h.o_remedy, ' ' order by h.o_problem)
    into v_problems, v_remedies
    from mdm._hiding_policies(p_table, current_user, p_commands) h;
  end if;
  if v_problems is not null then
    -- The message has the remedy too, because a runner's log and the warnings of maintenance show no hint.
    raise exception using errcode = 'MJ007', message = format('%s (needs: %s)', v_problems, v_remedies),
      hint = 'For the owner of the table: ' || v_remedies;
  end if;
  -- With one snapshot for the whole transaction, the catalogs do not show a newer policy. It applies all the same.
  if c_is_table and p_commands <> '{insert}' and current_setting('transaction_isolation') <> 'read committed' then
    execute format('explain (costs off, format json) select from %s %s', p_table,
      case when 'update' = any (p_commands) then 'for key share' end)
    into v_plan;
    if v_plan ~ '(Filter|Cond)":' then
      raise exception using errcode = '40001',
        message = format('a policy on %s has changed during this transaction', p_table),
        hint = 'Retry the transaction.';
    end if;
  end if;
end
$$;
