-- A plain value is valid as it is staged, and mdm._convert_value would not change it. The file reader stages numbers
-- and booleans in their JSON types, so most of its values are plain, and it says in which columns all are.
-- Its word only saves work: a value is never stored without a check in SQL.

-- Returns the attributes in an import's file, each with the conversions under which its whole column is plain.
-- NULL if the rows were staged in SQL or by an earlier release, or may have been corrected since.
create or replace function mdm._plain_columns(p_import_id uuid)
returns jsonb
language sql
stable
parallel safe
as $$
  select s.source -> 'plain'
  from mdm.aa_import_state s
  where s.import_id = p_import_id
    and jsonb_typeof(s.source -> 'plain') = 'object';
$$;

-- Deletes what the file reader has said about the columns of an import that has ended or failed.
-- From then on, its rows may be corrected in SQL.
create or replace function mdm._forget_plain_columns(p_import_id uuid)
returns void
language sql
as $$
  update mdm.aa_import_state s
  set source = s.source - 'plain'
  where s.import_id = p_import_id
    and jsonb_typeof(s.source -> 'plain') = 'object';
$$;

-- Returns a condition that only holds if a staged row has a plain value, or none, for each of these attributes.
-- It is much quicker than a query over the row's cells. It misses rare plain values, such as 29 February, and
-- is NULL for a huge number of attributes. It takes 12.0 for an integer, which is only good enough for comparing.
create or replace function mdm._plain_condition(p_keys text[], p_conversions text[])
returns jsonpath
language plpgsql
stable
parallel safe
as $$
declare
  -- An error makes a part unknown, so nothing is negated. The only error in the last part is an absent key.
  c_test constant text := ' && (exists($.%1$s ? (%2$s || @ == null)) || (exists($.%1$s)) is unknown)';
  -- The first character is certainly not white space.
  c_text constant text := E'^[\\\\u00a1-\\\\u167f\\\\u3001-\\\\ud7ff]';
  c_date constant text :=
    '[1-9][0-9]{3}-((0[1-9]|1[0-2])-(0[1-9]|1[0-9]|2[0-8])|(0[13-9]|1[0-2])-(29|30)|(0[13578]|1[02])-31)';
  c_time constant text := 'T([01][0-9]|2[0-3])(:[0-5][0-9]){2}([.][0-9]{1,6})?(Z|[+-](0[0-9]|1[0-4]):[0-5][0-9])?';
  c_max_keys constant int := 1000;  -- each takes some of the server's stack
begin
  if cardinality(p_keys) > c_max_keys then
    return null;
  end if;
  return (
    select concat('strict $.type() == "object"', string_agg(c.test, '' order by a.key))::jsonpath
    from unnest(p_keys, p_conversions) a (key, conversion)
    cross join format(c_test, to_jsonb(a.key), case a.conversion
      when 'text' then format('@ >= "!" && @ < "~" || @ like_regex "%s"', c_text)
      when 'number' then '@.type() == "number"'
      when 'integer' then '@.type() == "number" && @.floor() == @'
      when 'boolean' then '@.type() == "boolean"'
      when 'date' then format('@ like_regex "^%s$"', c_date)
      when 'timestamp' then format('@ like_regex "^%s%s$"', c_date, c_time)
      when 'json' then '@.type() == "number"'
      else 'true == false'
    end) c (test));
end
$$;
