-- Finds what keeps an enqueue from finding its principal, or from doing so quickly.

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
    'subject', jsonb_build_object('cause', 'principal'),
    'cure', case when cardinality(v_columns) = 0 then array[v_insert] end,
    'stops', 'always'))::text, true);
end
$$;

-- Every enqueue looks up its login's principal and tenants. The stand-ins have these indexes.
do $$
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    select format('table mdm.%s lacks an index on (%s), without which each enqueue reads the whole table.',
        c.relname, k.definition) as problem,
      array[format('create index %son mdm.%I (%s);', case c.relkind when 'r' then 'concurrently ' end, c.relname,
        k.definition)]
        -- Without statistics of a new column, the planner expects an early match, and ignores the index.
        || case when n.column_name = 'role_name' then array['analyze mdm.aa_principal;'] end as cure,
      'never' as stops
    from (values ('aa_principal', 'name'), ('aa_principal', 'role_name'), ('aa_principal_tenant', 'principal_id'))
      n (table_name, column_name)
    join pg_catalog.pg_class c on c.oid = to_regclass('mdm.' || n.table_name) and c.relkind in ('r', 'p')
    left join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = n.column_name
    -- We compare role_name with session_user, whose collation is C, and citext as text.
    cross join lateral (
      select case n.column_name when 'role_name' then to_regcollation('"C"')::oid else a.attcollation end) l (id)
    cross join lateral concat(n.column_name, case when a.attcollation <> l.id then ' collate "C"' end,
      (select ' text_ops' from pg_catalog.pg_type t where t.oid = a.atttypid and t.typname = 'citext')) k (definition)
    where (a.attname is not null or current_setting('mdm.obstacles')::jsonb
        @> jsonb_build_array(jsonb_build_object('adds', format('%s.%s', c.relname, n.column_name))))
      and not exists (
        select
        from pg_catalog.pg_index i
        join pg_catalog.pg_opclass p on p.oid = i.indclass[0] and p.opcnamespace = 'pg_catalog'::regnamespace
        where i.indrelid = c.oid and i.indisvalid and i.indkey[0] = a.attnum and i.indcollation[0] = l.id
          and (i.indpred is null or pg_get_expr(i.indpred, c.oid) = format('(%s IS NOT NULL)', a.attname)))
    order by n.table_name, n.column_name) o;
end
$$;
