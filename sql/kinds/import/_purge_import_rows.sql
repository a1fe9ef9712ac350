-- The purge function of aa_import_row; see maintenance/_table_retention.sql. Only done imports lose their rows: a
-- failed one can be resumed at any time. The import itself stays, with its counts and report.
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
  -- The position is an import, followed by the last deleted row if its purge is under way.
  v_from uuid := coalesce(split_part(p_after, ' ', 1)::uuid, '00000000-0000-0000-0000-000000000000');
  v_after_row int := coalesce(nullif(split_part(p_after, ' ', 2), '')::int, 0);
  v_batch uuid[] := array(select i.id from mdm.aa_import i where i.id >= v_from order by i.id limit p_limit);
  v_import_id uuid;
  v_row_nos int[];
  v_count int;
begin
  perform mdm.require_visible_rows(p_update => '{aa_import}', p_delete => '{aa_import_row}');
  o_deleted := 0;
  -- The lock keeps an import from being submitted again meanwhile.
  for v_import_id in
    with expired as materialized (
      select i.id, i.tenant_id
      from mdm.aa_import i
      where i.id = any (v_batch)
        and i.status = 'done'
        and i.completed_at < p_before
        and exists (select from mdm.aa_import_row r where r.import_id = i.id and r.status <> 'pending' offset 0)),
    unfinished as materialized (
      select o.tenant_id, o.entity_type_id,
        min(coalesce((select s.submitted_at from mdm.aa_import_state s where s.import_id = o.id), '-infinity')) as since
      from mdm.aa_import o
      where o.tenant_id = any (array(select e.tenant_id from expired e))
        and o.status in ('pending', 'running', 'failed')
      group by o.tenant_id, o.entity_type_id)
    select i.id
    from mdm.aa_import i
    where i.id = any (array(select e.id from expired e))
      and i.status = 'done'
      and i.completed_at < p_before
      -- When an earlier import is replayed, it reads these rows to keep the values that they wrote.
      and not exists (
        select
        from unfinished u
        where u.tenant_id = i.tenant_id
          and u.entity_type_id = i.entity_type_id
          and u.since <= i.completed_at)
    order by i.id
    for no key update of i skip locked
  loop
    v_row_nos := array(
      select o.row_no
      from mdm.aa_import_row o
      where o.import_id = v_import_id
        and o.row_no > case when v_import_id = v_from then v_after_row else 0 end
        and o.status = 'imported'
      order by o.row_no
      limit p_limit - o_deleted);
    delete from mdm.aa_import_row r
    where r.import_id = v_import_id
      and r.row_no = any (v_row_nos);
    get diagnostics v_count = row_count;
    o_deleted := o_deleted + v_count;

    -- The rejected rows go last and together, so that an export has all of them or none.
    if o_deleted < p_limit then
      delete from mdm.aa_import_row r
      where r.import_id = v_import_id
        and r.status = 'rejected';
      get diagnostics v_count = row_count;
      o_deleted := o_deleted + v_count;
    end if;
    if o_deleted >= p_limit then
      o_after := concat_ws(' ', v_import_id, v_row_nos[cardinality(v_row_nos)]);
      return;
    end if;
  end loop;
  o_after := v_batch[p_limit];
end
$$;

comment on function mdm._purge_import_rows(timestamptz, text, int) is
  'Deletes about p_limit staged rows of imports that were done before p_before. Private.';
