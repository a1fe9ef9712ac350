-- Removes the values that a job's kind redacts from errors, notes or replies, and reads the job only once for all.
-- A text may quote a value in any form, so two rules apply. First, the lines in which PostgreSQL and SQLAlchemy list
-- rows and parameters are dropped, with all that follows them up to the next exception of a traceback. Second, each
-- secret value is replaced in the remaining text. The secrets are collected from everything that a run receives: the
-- payload, the context, the job's steps and the outcomes of its waits.
create or replace function mdm.redact_texts(p_job_id bigint, p_texts text[])
returns text[]
language plpgsql
stable
parallel safe
-- The planner expects a thousand rows of each nested function, and would spend seconds on JIT.
set jit = off
as $$
declare
  -- A value that is shorter than this is replaced only where it is a whole word.
  c_distinct_length constant int := 4;
  -- A text may have been truncated in the middle of a long value. Such a value is recognized by this many of its first
  -- characters.
  c_start_length constant int := 32;
  c_address_length constant int := 254;
  c_all constant text := array_to_string(p_texts, chr(10));
  v_redacted text[] := '{}'::text[];
  v_values text[];
  v_value text;
  v_name text;
  v_text text;
begin
  if coalesce(c_all, '') = '' then
    return p_texts;
  end if;
  select array(
    select v.text
    from (
      values (j.payload), (j.context)
      union all
      select s.value from mdm.aa_job_step s where s.job_id = j.id
      union all
      select w.outcomes from mdm.aa_job_wait w where w.job_id = j.id) i (input)
    -- A value that is longer than the texts can only be recognized by its start.
    cross join lateral unnest(mdm._redacted_values(i.input, k.redact, length(c_all) + c_start_length)) r (text)
    cross join lateral (
      values (r.text),
        -- When the runner explains why it could not store a result, it writes a question mark for each character that
        -- is not ASCII. Converting a long value in the same way is slow, so do it only if a text has a question mark.
        (case when strpos(c_all, '?') > 0 then regexp_replace(r.text, '[^[:ascii:]]', '?', 'g') end)
      union all
      -- A server may quote an email address in another case. "***=" makes the rest of a pattern literal.
      select (regexp_matches(c_all, '***=' || r.text, 'gi'))[1]
      where strpos(r.text, '@') > 1
        and length(r.text) <= c_address_length
        and strpos(lower(c_all), lower(r.text)) > 0) v (text)
    where strpos(c_all, left(v.text, c_start_length)) > 0
    group by v.text
    order by length(v.text) desc)
  into v_values
  from mdm.aa_job j
  cross join lateral (select a.redact from mdm.aa_job_kind a where a.job_kind = j.job_kind and a.redact <> '{}') k
  where j.id = p_job_id;
  if not found then
    return p_texts;
  end if;

  foreach v_text in array p_texts loop
    -- A prefix such as "HandlerTimeout: " names the error. It is never redacted, because runners read it.
    v_name := coalesce(substring(v_text from '^\w+: '), '');
    v_text := regexp_replace(substr(v_text, length(v_name) + 1),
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
    v_redacted := array_append(v_redacted, v_name || replace(v_text, chr(1), '[redacted]'));
  end loop;
  return v_redacted;
end
$$;

comment on function mdm.redact_texts(bigint, text[]) is
  'Returns the texts in the same order, with "[redacted]" for each value of the job that its kind redacts, as in the '
  'job''s stored errors. Call it in your own functions that run as mdm_owner and show texts about a job. If the job '
  'does not exist, its values are unknown, and the texts are returned unchanged.';
