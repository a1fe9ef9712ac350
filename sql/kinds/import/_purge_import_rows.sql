-- The purge function of aa_import_row; see maintenance/_table_retention.sql. Only done imports lose their rows: a
-- failed one can be resumed at any time. The import itself stays, with its counts and report.

-- Deletes the next processed rows of an import after row p_after. o_after is NULL if none is left.
-- An export has all rejected rows or none. So they go last and together, if they fit in a batch. Otherwise they go with
-- the others, and a mark in the report stops exports.
create or replace function mdm._purge_rows_of(
  p_import mdm.aa_import,
  p_after int,
  p_limit int,
  p_has_many_rejects boolean,
  out o_deleted int,
  out o_after int)
returns record
language plpgsql
as $$
declare
  v_row_nos int[] := array(
    select r.row_no
    from mdm.aa_import_row r
    where r.import_id = p_import.id
      and r.row_no > p_after
      and (r.status = 'imported' or (r.status = 'rejected' and p_has_many_rejects))
    order by r.row_no
    limit p_limit);
  v_count int;
begin
  if p_has_many_rejects then
    update mdm.aa_import i
    set report = coalesce(i.report, '{}') || '{"rejects_deleted": true}'
    where i.id = p_import.id
      and i.report -> 'rejects_deleted' is null;
  end if;
  delete from mdm.aa_import_row r
  where r.import_id = p_import.id
    and r.row_no between v_row_nos[1] and v_row_nos[cardinality(v_row_nos)]
    and (r.status = 'imported' or (r.status = 'rejected' and p_has_many_rejects));
  get diagnostics o_deleted = row_count;
  o_after := v_row_nos[p_limit];

  if o_after is null and not p_has_many_rejects then
    delete from mdm.aa_import_row r
    where r.import_id = p_import.id
      and r.status = 'rejected';
    get diagnostics v_count = row_count;
    o_deleted := o_deleted + v_count;
  end if;
end
$$;

-- Deletes about p_limit staged rows of imports that were done before p_before.
create or replace function mdm._purge_import_rows(
  p_before timestamptz,
  p_after text,
  p_limit int,
  out o_deleted int,
  out o_after text)
returns record
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  -- The position is an import, followed by the last deleted row if its purge has begun.
  v_from uuid := coalesce(split_part(p_after, ' ', 1)::uuid, '00000000-0000-0000-0000-000000000000');
  v_after_row int := coalesce(nullif(split_part(p_after, ' ', 2), '')::int, 0);
  v_batch uuid[] := array(select i.id from mdm.aa_import i where i.id >= v_from order by i.id limit p_limit);
  v_import_id uuid;
  v_import mdm.aa_import;
  v_scope text;
  -- For each tenant and type, when its oldest unfinished import was submitted. Without the optional index, finding out
  -- reads all their imports.
  v_unfinished jsonb := '{}'::jsonb;
  v_purged record;
begin
  perform mdm.require_visible_rows(p_update => '{aa_import}', p_delete => '{aa_import_row}');
  o_deleted := 0;
  foreach v_import_id in array v_batch loop
    select i.*
    into v_import
    from mdm.aa_import i
    where i.id = v_import_id
      -- In this form, the conditions run in order, and select no other index.
      and case when i.status = 'done' and i.completed_at < p_before then
        exists (select from mdm.aa_import_row r where r.import_id = v_import_id and r.status <> 'pending')
      end;
    continue when not found;

    -- When an earlier import is replayed, it reads these rows to keep the values that they wrote.
    v_scope := concat(v_import.tenant_id, v_import.entity_type_id);
    if not v_unfinished ? v_scope then
      v_unfinished := v_unfinished || jsonb_build_object(v_scope, (
        select min(coalesce((select s.submitted_at from mdm.aa_import_state s where s.import_id = u.id), '-infinity'))
        from mdm._unfinished_imports(v_import.tenant_id, v_import.entity_type_id) u
        where u.status in ('pending', 'running', 'failed')));
    end if;
    continue when (v_unfinished ->> v_scope)::timestamptz <= v_import.completed_at;

    -- The lock keeps an import from being submitted again meanwhile.
    perform
    from mdm.aa_import i
    where i.id = v_import_id
      and (i.status = 'done' and i.completed_at = v_import.completed_at) is true
    for no key update skip locked;
    continue when not found;

    v_purged := mdm._purge_rows_of(v_import, case when v_import_id = v_from then v_after_row else 0 end,
      p_limit - o_deleted, v_import.rows_rejected > p_limit or coalesce(v_import.report ? 'rejects_deleted', false));
    o_deleted := o_deleted + v_purged.o_deleted;
    if v_purged.o_after is not null or o_deleted >= p_limit then
      o_after := concat_ws(' ', v_import_id, v_purged.o_after);
      return;
    end if;
  end loop;
  o_after := v_batch[p_limit];
end
$$;
