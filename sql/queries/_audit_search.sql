-- Searches of the audit log for job_timeline. The log's index on the time is a BRIN, which finds little once new rows
-- fill the space of trimmed ones. So these use another index where there is one.

-- Returns whether an index leads from the ID of a job to its audit rows.
-- The manual offers such an index, and a platform's own audit log may have one.
create or replace function mdm._has_audit_index_by_job()
returns boolean
language sql
stable
parallel safe
as $$
  select exists (
    select
    from pg_catalog.pg_index i
    join pg_catalog.pg_class c on c.oid = i.indexrelid
    join pg_catalog.pg_am m on m.oid = c.relam
    cross join lateral (
      select pg_get_indexdef(i.indexrelid, 1, true), pg_get_indexdef(i.indexrelid, 2, true)) k (first, second)
    where i.indrelid = 'mdm.aa_audit_log'::regclass
      and i.indisvalid
      and m.amname in ('btree', 'hash')
      and (k.first = 'object_id' or (k.first = 'object_type' and k.second = 'object_id'))
      and (i.indpred is null or pg_get_expr(i.indpred, i.indrelid, true) = 'object_type = ''job''::text'));
$$;

-- Returns the ID at which the rows from p_at on begin, in the stand-in of the audit log.
-- A binary search of the primary key. IDs follow the time, except among rows that are written at the same moment.
create or replace function mdm._first_audit_id(p_at timestamptz)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  v_low bigint := (select min(a.id) from mdm.aa_audit_log a);
  v_high bigint := (select max(a.id) from mdm.aa_audit_log a);
  v_middle bigint;
begin
  while v_low < v_high loop
    v_middle := v_low + (v_high - v_low) / 2;
    if (select a.occurred_at < p_at from mdm.aa_audit_log a where a.id >= v_middle order by a.id limit 1) then
      v_low := v_middle + 1;
    else
      v_high := v_middle;
    end if;
  end loop;
  return (select min(a.id) from mdm.aa_audit_log a where a.id >= v_low);  -- v_low may lie in a gap
end
$$;

-- Returns the login that sent a signal at this time, or NULL if the audit log does not tell.
-- A signal's audit row follows it at once. A platform's own audit log need not have IDs.
create or replace function mdm._signal_sender(p_key text, p_tenant_id uuid, p_sent_at timestamptz)
returns text
language plpgsql
stable
parallel safe
as $$
declare
  c_near_rows constant int := 500;
  c_near constant interval := interval '1 second';
  -- A platform's column may round its times.
  c_from constant mdm.aa_audit_log.occurred_at%type := p_sent_at;
  v_id bigint;
begin
  if mdm._is_stand_in('aa_audit_log') then
    v_id := mdm._first_audit_id(p_sent_at);
    return (
      select mdm._audited_login(a.session_role::name, a.payload)
      from (select n.* from mdm.aa_audit_log n where n.id between v_id - c_near_rows and v_id + c_near_rows offset 0) a
      where a.occurred_at >= p_sent_at
        and a.object_type = 'signal' and a.payload ->> 'signal' = p_key and a.tenant_id is not distinct from p_tenant_id
      order by a.occurred_at
      limit 1);
  end if;
  return (
    select mdm._audited_login(a.session_role::name, a.payload)
    from mdm.aa_audit_log a
    where a.occurred_at between c_from and p_sent_at + c_near
      and a.object_type = 'signal' and a.payload ->> 'signal' = p_key and a.tenant_id is not distinct from p_tenant_id
    order by a.occurred_at
    limit 1);
end
$$;
