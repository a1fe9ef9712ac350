-- Finds a platform's suppression list that each mail would read whole, for lack of an index.
-- It asks the planner, which also sees through a view. The expressions are those of mdm._suppression_reason.
set mdm.suppression_key = E'lower(regexp_replace(%s::text collate ucs_basic, E''[\\\\s\\\\u00a0\\\\u2000-\\\\u200f'
  '\\\\u2028-\\\\u202f\\\\u205f\\\\u2060\\\\u3000\\\\ufeff]'', '''', ''g''))';

do $add$ begin perform set_config('mdm.checks_of_kinds', current_setting('mdm.checks_of_kinds') || $check$

do $$
declare
  c_long constant int := 1000;  -- entries, which take about a millisecond to read
  c_probe constant text := 'probe@mdm.invalid';
  c_spelling constant text := current_setting('mdm.suppression_key');
  c_list constant regclass := to_regclass('mdm.aa_email_suppression');
  v_key text := c_spelling;
  v_plan jsonb;
  v_is_indexed boolean;
  v_is_long boolean;
  v_cure text;
begin
  -- Reading a copy's view could run code of its owner.
  if current_setting('mdm.adopting') <> '' or not current_setting('mdm.platform')::jsonb
    @> '[{"table": "aa_email_suppression", "is_stand_in": false}]'
  then
    return;
  end if;
  if pg_get_viewdef(c_list) ~ ' lower[(][^ ]+[)] AS address[,[:space:]]' and pg_get_viewdef(c_list) !~ 'UNION' then
    v_key := '%s';
  end if;

  begin
    if has_table_privilege(to_regrole('mdm_owner'), c_list, 'select') then
      set local role mdm_owner;
    end if;
    set local enable_seqscan = off;
    set local jit = off;
    execute format('explain (format json, verbose) select from mdm.aa_email_suppression where %s = %L',
      format(v_key, 'address'), c_probe)
    into v_plan;
    -- An index that begins with another column is read whole too.
    select bool_and(coalesce(strpos(n.node ->> 'Index Cond', c_probe) > 0 and exists (
      select
      from pg_catalog.pg_class i
      where i.relname = n.node ->> 'Index Name' and pg_get_indexdef(i.oid, 1, false) ~ 'lower[(]'), false))
    into v_is_indexed
    from jsonb_path_query(v_plan, 'strict $.**') n (node)
    where strpos(concat(n.node ->> 'Filter', n.node ->> 'Index Cond'), c_probe) > 0;
    v_is_long := exists (select from mdm.aa_email_suppression offset c_long);

    -- The table and column behind the list, if there is only one.
    execute 'explain (format json, verbose) select address from mdm.aa_email_suppression' into v_plan;
    select format('create index concurrently on %I.%I (%s);', p.node ->> 'Schema', p.node ->> 'Relation Name',
      format(v_key, replace(p.node #>> '{Output, 0}', quote_ident(p.node ->> 'Alias') || '.', '')))
    into v_cure
    from (select v_plan #> '{0, Plan}') p (node)
    where p.node ? 'Relation Name' and jsonb_array_length(p.node -> 'Output') = 1;
    raise sqlstate 'MJ999' using hint = 'Rolls back the settings of this block.';
  exception
    when sqlstate 'MJ999' then
      null;
    when lock_not_available then
      raise;
    -- Other checks name a missing column, privilege or policy. A view that fails sends no mail.
    when others then
      return;
  end;

  if not v_is_indexed then
    perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || jsonb_build_object(
      'kinds', array['email_send'],
      'problem', concat('mdm.aa_email_suppression lacks an index, without which each mail reads the whole list.',
        case when v_cure is null then format(' Let the list select the plain address, without a security barrier, and '
          'give each table or partition behind it an index on %s.', format(c_spelling, 'ADDRESS')) end),
      'cure', case when v_cure is not null then array[v_cure] end,
      'stops', case when v_is_long then 'always' else 'never' end))::text, true);
  end if;
end
$$;

$check$, false); end $add$;
