-- Keeps secrets out of the errors that are stored with a job. The secrets are the values under the JSON keys that the
-- job's kind lists in its setting redact.

-- Returns the values that _redact hides in a JSON document: the strings and numbers under p_keys, at any depth.
-- The longest come first, because a shorter value may be part of a longer one, and replacing it first would leave the
-- rest of the longer one readable. Each is cut to p_max_characters, because megabytes are slow to escape and sort.
create or replace function mdm._redacted_values(p_value jsonb, p_keys text[], p_max_characters int)
returns text[]
language sql
stable
parallel safe
as $$
  select array(
    select s.text
    from jsonb_path_query(p_value, 'strict $.** ? (@.type() == "object")') o (value)
    cross join lateral jsonb_object_keys(o.value) k (key)
    cross join lateral jsonb_path_query(o.value -> k.key,
      'strict $.** ? (@.type() == "string" || @.type() == "number" && @.abs() < 1e100)') v (value)
    cross join lateral left(v.value #>> '{}', p_max_characters) c (text)
    -- An error may quote a string with its escape sequences, as JSON and Python do, so return that form too.
    cross join lateral (values (c.text), (btrim(to_jsonb(c.text)::text, '"'))) s (text)
    where lower(k.key) in (select lower(r.key) from unnest(p_keys) r (key))
      and s.text <> ''
    group by s.text
    order by length(s.text) desc);
$$;

-- Returns an error, traceback or note of a job without the values that its kind redacts.
-- An error may quote a value in any form, so two rules apply. First, the lines in which PostgreSQL and SQLAlchemy list
-- rows and parameters are dropped, with all that follows them up to the next exception of a traceback. Second, each
-- secret value is replaced in the remaining text. The secrets are collected from everything that a run receives: the
-- payload, the context, the job's steps and the outcomes of its waits.
create or replace function mdm._redact_error(p_job_id bigint, p_text text)
returns text
language plpgsql
stable
parallel safe
-- The planner expects a thousand rows of each nested function, and would spend seconds on JIT.
set jit = off
as $$
declare
  -- A value that is shorter than this is replaced only where it is a whole word.
  c_distinct_length constant int := 4;
  -- The error may have been truncated in the middle of a long value. Such a value is recognized by this many of its
  -- first characters.
  c_start_length constant int := 32;
  v_values text[];
  v_value text;
  -- A prefix such as "HandlerTimeout: " names the error. It is never redacted, because runners read it.
  v_name text := coalesce(substring(p_text from '^\w+: '), '');
  v_text text := substr(p_text, length(v_name) + 1);
begin
  select array(
    select v.text
    from (
      values (j.payload), (j.context)
      union all
      select s.value from mdm.aa_job_step s where s.job_id = j.id
      union all
      select w.outcomes from mdm.aa_job_wait w where w.job_id = j.id) i (input)
    -- A value that is longer than the text can only be recognized by its start.
    cross join lateral unnest(mdm._redacted_values(i.input, k.redact, length(p_text) + c_start_length)) r (text)
    -- In the reason for a dropped result, the runner writes a question mark for each character that is not ASCII.
    -- Converting a long value in the same way is slow, so do it only if the text has a question mark.
    cross join lateral (
      values (r.text),
        (case when strpos(p_text, '?') > 0 then regexp_replace(r.text, '[^[:ascii:]]', '?', 'g') end)) v (text)
    where strpos(p_text, left(v.text, c_start_length)) > 0
    group by v.text
    order by length(v.text) desc)
  into v_values
  from mdm.aa_job j
  cross join lateral (select a.redact from mdm.aa_job_kind a where a.job_kind = j.job_kind and a.redact <> '{}') k
  where j.id = p_job_id;
  if not found or p_text is null then
    return p_text;
  end if;

  v_text := regexp_replace(v_text,
    '\n(DETAIL:|CONTEXT:|QUERY:|LINE \d+:|\[SQL:)((?!\n\n(The above exception|During handling of)).)*', '', 'g');
  foreach v_value in array v_values loop
    if length(v_value) >= c_distinct_length then
      v_text := replace(v_text, v_value, chr(1));
      if length(v_value) > c_start_length and strpos(v_text, left(v_value, c_start_length)) > 0 then
        v_text := split_part(v_text, left(v_value, c_start_length), 1) || chr(1);
      end if;
    else
      v_text := regexp_replace(v_text, '(?<!\w)' || regexp_replace(v_value, '([^\w])', '\\\1', 'g') || '(?!\w)',
        chr(1), 'g');
    end if;
  end loop;
  -- chr(1) has stood for "[redacted]" so far, because a later value could have matched a part of that word.
  return v_name || replace(v_text, chr(1), '[redacted]');
end
$$;

-- Returns the progress of a job without the redacted values in its note.
create or replace function mdm._redact_progress(p_job_id bigint, p_progress jsonb)
returns jsonb
language sql
stable
parallel safe
as $$
  select case
    when jsonb_typeof(p_progress -> 'note') = 'string'
      then jsonb_set(p_progress, '{note}', to_jsonb(mdm._redact_error(p_job_id, p_progress ->> 'note')))
    else p_progress
  end;
$$;
