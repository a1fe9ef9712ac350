-- Finds other people's objects that have our names, and functions whose calls one of ours would disturb.
do $$
declare
  c_owner constant oid := to_regrole(quote_ident(current_setting('mdm.owner')));
  c_uses_roles constant boolean := to_regprocedure('mdm._no_roles()') is null;
  c_is_installed constant boolean := to_regprocedure('mdm.job_schema_version()') is not null;
  c_is_begun constant boolean := c_is_installed or to_regclass('mdm.aa_schema_migration') is not null;
  c_is_copy constant boolean := current_setting('mdm.adopting') <> '';
  c_queue_owner constant oid := (select c.relowner from pg_catalog.pg_class c where c.oid = to_regclass('mdm.aa_job'));
  -- Without roles, the platform's objects may have our owner. But before the first migration, nothing is ours.
  c_our_owners constant oid[] := array_remove(case
      when c_uses_roles then array[c_owner, to_regrole('mdm_platform'), to_regrole('mdm_entity_owner')]::oid[]
      when c_is_begun then array[c_owner]
      else '{}'
    end || case when c_is_copy then c_queue_owner end, null);
  c_pending_text constant text := (
    select coalesce(string_agg(current_setting('mdm.text_of_' || f.id), '' order by f.id), '')
    from jsonb_object_keys(current_setting('mdm.migrations')::jsonb) f (id)
    where f.id <> all (current_setting('mdm.applied')::text[]) and not c_is_copy);
  v_found jsonb;
  v_has_history boolean;
begin
  if c_is_installed and c_queue_owner <> all (c_our_owners) then
    raise exception 'schema mdm has tables with names reserved for mdm jobs: mdm.aa_job of %', c_queue_owner::regrole
      using errcode = 'duplicate_table',
        hint = 'A copy of mdm jobs before 0.5.0 needs its owners. If this database is in use, give its objects their '
          'original owners. For a new copy, restore the dump into an empty database, without --no-owner.';
  end if;

  with ours as (
    select l.kinds, l.is_new, w.words[1] as sort, w.words[2] as name, w.words[3:] as details
    from (
      select null::jsonb, not c_is_installed, current_setting('mdm.objects_of_engine')
      union all
      select '[]', not current_setting('mdm.has_kinds')::boolean, current_setting('mdm.objects_of_kinds', true)
      where current_setting('mdm.with_kinds')::boolean) l (kinds, is_new, objects)
    cross join lateral string_to_table(l.objects, ';') o (text)
    cross join lateral regexp_split_to_array(btrim(o.text, ' ' || chr(10) || chr(13)), '[[:space:]]+') w (words)),
  -- Tables and views are both relations and types. PostgreSQL itself renames an array type that is in the way.
  theirs as (
    select c.relname as name, c.relowner as owner, true as is_relation, c.reltype <> 0 as is_type,
      case c.relkind
        when 'i' then 'index' when 'I' then 'index' when 'S' then 'sequence' when 'c' then 'type' when 'v' then 'view'
        when 'm' then 'materialized view' when 'f' then 'foreign table' else 'table'
      end as sort
    from pg_catalog.pg_class c
    where c.relnamespace = to_regnamespace('mdm')
    union all
    select t.typname, t.typowner, false, true, 'type'
    from pg_catalog.pg_type t
    where t.typnamespace = to_regnamespace('mdm') and t.typrelid = 0 and (t.typelem = 0 or t.typtype = 'd')),
  taken as (
    select o.kinds, t.sort, t.name, format('mdm.%I', t.name) as identity, t.owner,
      -- Otherwise we have created an object of this name before, and this may be ours with another owner.
      o.name is null or o.is_new or c_pending_text ~ format('create [a-z ]+ (mdm[.])?%s[ (]', o.name) as is_free,
      o.sort = 'view' or r.is_reserved as is_needed
    from theirs t
    cross join lateral (select t.name ~ '^aa_job(_|$)' and t.sort ~ 'table|view') r (is_reserved)
    left join ours o
      on o.name = t.name
      and case o.sort when 'routine' then false when 'enum' then t.is_type when 'relation' then t.is_relation
        else true end
      -- A part of a stand-in needs its name only if the stand-in is going to be created.
      and not exists (select from theirs s where s.name = o.details[1] and s.is_relation)
    where t.owner <> all (c_our_owners)
      and (r.is_reserved or (o.name is not null and not c_is_copy))),
  namesakes as (
    select o.kinds, o.is_new, p.proname as name, p.proowner as owner,
      format('mdm.%I(%s)', p.proname, oidvectortypes(p.proargtypes)) as identity,
      a.types = o.details[2:] as is_same,
      s.arguments <= least(p.pronargs, cardinality(o.details) - 1) as shares_calls,
      -- An argument without a type counts as text wherever a function offers that.
      not exists (
        select from generate_series(1, s.arguments) n where o.details[n + 1] not in (a.types[n], 'text')) as takes_calls
    from ours o
    join pg_catalog.pg_proc p on p.pronamespace = to_regnamespace('mdm') and p.proname = o.name
    cross join lateral (
      select array(
        select t.typname::text
        from unnest(p.proargtypes::oid[]) with ordinality u (type, place)
        join pg_catalog.pg_type t on t.oid = u.type
        order by u.place)) a (types)
    -- The fewest arguments that both functions accept.
    cross join lateral (
      select greatest(p.pronargs - p.pronargdefaults, case o.sort when 'routine' then o.details[1]::int end)
    ) s (arguments)
    where o.sort = 'routine'
      and case
        -- The functions of a copy still have any owner. Without roles, the platform's overloads have ours.
        when c_is_copy or (c_is_begun and not c_uses_roles and p.proowner = c_owner)
          then a.types <> o.details[2:] and p.proname !~ '^_'
            and coalesce(obj_description(p.oid, 'pg_proc'), '') !~ '^Superseded by mdm[.]'
        else p.proowner <> all (c_our_owners)
      end),
  conflicts as (
    select t.kinds, t.sort, t.name, t.identity, t.owner, t.is_free, 'always' as stops, null as effect
    from taken t
    where t.is_free or t.is_needed
    union all
    select n.kinds, 'routine', n.name, n.identity, n.owner, n.is_new or not n.is_same, v.stops, v.effect
    from namesakes n
    cross join lateral (
      select 'always', null
      where (n.is_same and (n.is_new or not pg_has_role(c_owner, n.owner, 'usage')))
        or (current_setting('mdm.adopting') = 'owners' and c_uses_roles)  -- see pg_temp.hand_over_section
      union all
      select case when n.takes_calls then 'installation' else 'never' end,
        case when n.takes_calls then 'its calls would be ambiguous, or reach ours'
          else 'its calls would be ambiguous unless their arguments have types' end
      where n.shares_calls and not n.is_same
      order by 1
      limit 1) v (stops, effect))
  select jsonb_agg(jsonb_build_object(
      'kinds', c.kinds,
      'problem', concat(
        replace(c.sort, 'routine', 'function'), ' ', c.identity, ' has a name reserved for mdm jobs, ',
        coalesce('and ' || c.effect, 'but belongs to ' || c.owner::regrole), '. Rename it',
        case when c.is_free then ', together with the code that uses it.'
          else ', or restore its owner if it is ours.' end),
      'subject', jsonb_build_object('cause', 'name', 'name', c.name),
      -- Only as a comment, because the rename alone would break that code.
      'cure', case when c.is_free
        then array[format('-- alter %s %s rename to %I;', c.sort, c.identity, 'platform_' || c.name)] end,
      'stops', c.stops) order by c.identity)
  into v_found
  from conflicts c;

  -- `jobrunner migrate` keeps its history in yoyo's tables, and we take them over. Version 0.1.0 had no other record.
  if not c_is_begun
    and to_regclass('mdm._yoyo_migration') is not null
    and coalesce(c_queue_owner <> all (c_our_owners), true)
  then
    v_has_history := not has_table_privilege('mdm._yoyo_migration', 'select');
    if not v_has_history then
      v_has_history := exists (select from mdm._yoyo_migration);
    end if;
    if v_has_history then
      v_found := coalesce(v_found, '[]') || jsonb_build_object('stops', 'always', 'problem',
        'yoyo''s tables in schema mdm hold the history of another application, and cannot be shared. Move '
        '_yoyo_migration, _yoyo_log, _yoyo_version and yoyo_lock to another schema, and point your yoyo at that.');
    end if;
  end if;
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(v_found, '[]'))::text, true);
end
$$;

-- Beside the engine alone, a shared limit may have taken the name of a built-in kind.
do $$
begin
  if current_setting('mdm.has_kinds')::boolean
    or current_setting('mdm.adopting') <> ''
    or not exists (
      select
      from pg_catalog.pg_class c
      where c.oid = to_regclass('mdm.aa_job_shared_limit')
        and pg_get_userbyid(c.relowner) = 'mdm_owner'
        and has_table_privilege(c.oid, 'select'))
  then
    return;
  end if;
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    select jsonb_build_array(l.name) as kinds, 'always' as stops,
      format('the shared limit %s has the name of a built-in kind. Move its kinds to a limit with another name, and '
        'drop it.', l.name) as problem
    from mdm.aa_job_shared_limit l
    where current_setting('mdm.contract')::jsonb @> jsonb_build_array(jsonb_build_object('kinds', array[l.name]))) o;
end
$$;
