-- Checking common arguments, and grouping similar error texts.

-- Returns the hint for a JSON argument of the wrong type: p_hint, unless the value was encoded twice.
-- Some drivers, such as postgres.js, encode JSON text again. The usual hint would then mislead.
create or replace function mdm._json_hint(p_value jsonb, p_hint text)
returns text
language sql
immutable
parallel safe
as $$
  select case
    when jsonb_typeof(p_value) = 'string' and left(ltrim(p_value #>> '{}', E' \r\n\t'), 1) in ('{', '[')
      then 'The JSON was encoded twice, as postgres.js does with text. '
        'Pass the value itself, or cast the parameter with ::text::jsonb.'
    else p_hint
  end;
$$;

-- Returns what an error text shares with similar ones: its first line, with addresses, IDs and numbers masked.
-- The first status code, such as 451 or 503, stays if it starts a message, because it tells problems apart.
-- The function must be idempotent, because a filter takes either an error or its fingerprint. White space becomes
-- single spaces between words, which is all that a page or terminal shows of it. The patterns have no backslash, which
-- a session with standard_conforming_strings off would read as an escape.
create or replace function mdm._error_fingerprint(p_error text)
returns text
language plpgsql
immutable
parallel safe
as $$
declare
  c_varying constant text := '[[:alnum:]_.:/@<>-]*[0-9@][[:alnum:]_.:/@<>-]*';
  v_line text := left(split_part(btrim(coalesce(p_error, ''), E' \r\n\t'), E'\n', 1), 301);
  v_after int := regexp_instr(v_line, '(^|HTTP |: |… )[45][0-9][0-9](?![[:alnum:]_.-])', 1, 1, 1);
begin
  if length(v_line) > 300 then  -- the last word is cut, so it is masked like a number
    v_line := regexp_replace(left(v_line, 299), '[[:alnum:]_.:/@<>-]{1,40}$', '') || '0';
    v_after := case when v_after <= length(v_line) then v_after else 0 end;
  end if;
  v_line := case v_after
    when 0 then regexp_replace(v_line, c_varying, '…', 'g')
    else concat(
      regexp_replace(left(v_line, v_after - 4), c_varying, '…', 'g'),
      substr(v_line, v_after - 3, 3),
      regexp_replace(substr(v_line, v_after), c_varying, '…', 'g'))
  end;
  return array_to_string(array_remove(string_to_array(translate(v_line, E'\t\r', '  '), ' '), ''), ' ');
end
$$;

-- Returns p_limit, or raises MJ005 with p_hint unless it is NULL or between 1 and 10,000.
-- One call handles at most 10,000 rows, which bounds its memory and the time for which it holds locks.
create or replace function mdm._check_limit(p_limit int, p_hint text default 'Call the function repeatedly for more.')
returns int
language plpgsql
as $$
declare
  c_max_limit constant int := 10000;
begin
  if p_limit not between 1 and c_max_limit then
    raise exception using errcode = 'MJ005',
      message = format('p_limit must be between 1 and %s, got %s', c_max_limit, p_limit),
      hint = p_hint;
  end if;
  return p_limit;
end
$$;

-- Returns a problem with its remedy if the audit log demands an actor, and the principal "unknown" is missing.
-- A platform's database loses that row in a dump without data. The stored form of a view says which column of its table
-- it shows. A trigger that names the column probably fills it: 66 stands for BEFORE or INSTEAD OF.
create or replace function mdm._missing_principal()
returns table (o_problem text, o_remedy text)
language plpgsql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
begin
  return query
  with actor as (
    select a.attrelid, a.attname, a.attnotnull or t.typnotnull as is_mandatory
    from pg_attribute o
    left join pg_rewrite r on r.ev_class = o.attrelid and r.rulename = '_RETURN'
    cross join regexp_match(r.ev_action::text,
      ':resname actor_principal_id :ressortgroupref [0-9]+ :resorigtbl ([0-9]+) :resorigcol ([0-9]+)') m (origin)
    cross join lateral (values (o.attrelid, o.attnum), (m.origin[1]::oid, m.origin[2]::int2)) c (relation, number)
    join pg_attribute a on a.attrelid = c.relation and a.attnum = c.number
    join pg_type t on t.oid = a.atttypid
    where o.attrelid = 'mdm.aa_audit_log'::regclass and o.attname = 'actor_principal_id')
  select 'mdm.aa_principal has no principal "unknown", so a login without its own cannot enqueue or run jobs',
    'Have the owner of mdm.aa_principal insert a row with the name unknown, which the audit log needs as its actor.'
  where exists (select from actor a where a.is_mandatory)
    and not exists (select from mdm.aa_principal p where p.name = 'unknown')
    and not exists (select from mdm._hiding_policies('mdm.aa_principal', current_user, '{select}'))
    and not exists (
      select
      from actor a
      join pg_trigger g on g.tgrelid = a.attrelid and g.tgtype & 66 <> 0 and g.tgenabled in ('O', 'A')
      join pg_proc p on p.oid = g.tgfoid
      where strpos(lower(p.prosrc || encode(g.tgargs, 'escape')), lower(a.attname)) > 0);
end
$$;
