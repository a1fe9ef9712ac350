-- Migration 0006_seed inserts the principal "unknown", unless it exists. A platform's table can refuse that row in many
-- ways, including triggers, so this tries the same statement and rolls it back. A read-only session skips the check.
do $$
declare
  c_table constant regclass := to_regclass('mdm.aa_principal');
  v_refusal text;
  v_columns text[];
  v_insert text;
begin
  if c_table is null
    or '0006_seed' = any (current_setting('mdm.applied')::text[])
    or current_setting('mdm.adopting') <> ''
    or current_setting('transaction_read_only')::boolean
    -- columns.sql has reported these, and the printed insert would fail without them.
    or (select count(*) from pg_catalog.pg_attribute a where a.attrelid = c_table and a.attname in ('id', 'name')) < 2
  then
    return;
  end if;
  begin
    if not exists (select from mdm.aa_principal p where p.name = 'unknown') then
      insert into mdm.aa_principal (id, name, kind)
      values (gen_random_uuid(), 'unknown', 'system')
      on conflict do nothing;
      set constraints all immediate;
    end if;
    raise sqlstate 'MJ999' using hint = 'Rolls back this block.';
  exception
    when sqlstate 'MJ999' then
      return;
    when lock_not_available then
      raise;
    when others then
      v_refusal := sqlerrm;
  end;

  v_columns := array(
    select quote_ident(a.attname)
    from pg_catalog.pg_attribute a
    where a.attrelid = c_table and a.attnum > 0 and not a.attisdropped
      and a.attnotnull and not a.atthasdef and a.attidentity = ''
      and a.attname not in ('id', 'name')
    order by a.attnum);
  v_insert := format('insert into mdm.aa_principal (%s) select gen_random_uuid(), ''unknown''%s where not exists '
    '(select from mdm.aa_principal where name = ''unknown'');',
    array_to_string('{id, name}' || v_columns, ', '), ', <' || nullif(array_to_string(v_columns, '>, <'), '') || '>');
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || jsonb_build_object(
    'problem', concat(
      format('mdm.aa_principal refuses the principal "unknown", which stands for logins without one (%s). ', v_refusal),
      'Add a row with that name yourself',
      case when cardinality(v_columns) > 0 then ', with values of your choice: ' || v_insert else '.' end),
    'cure', case when cardinality(v_columns) = 0 then array[v_insert] end,
    'stops', 'always'))::text, true);
end
$$;
