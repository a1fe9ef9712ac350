-- Keeps secrets out of the errors that are stored with a job. The secrets are the values under the JSON keys that the
-- job's kind lists in its setting redact.

-- Returns the values that _redact hides in a JSON document: the strings and numbers under p_keys, at any depth.
-- One or two digits count only directly under such a key: an object or list has many, and so have most errors.
-- A long value keeps only p_max_characters at each end, because megabytes are slow to escape and sort.
create or replace function mdm._redacted_values(p_value jsonb, p_keys text[], p_max_characters int)
returns text[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select s.text
    from jsonb_path_query(p_value, 'strict $.** ? (@.type() == "object")') o (value)
    cross join lateral jsonb_object_keys(o.value) k (key)
    cross join lateral jsonb_typeof(o.value -> k.key) t (name)
    cross join lateral jsonb_path_query(o.value -> k.key,
      'strict $.** ? (@.type() == "string" || @.type() == "number" && @.abs() < 1e100)') v (value)
    cross join lateral concat(v.value #>> '{}') w (text)
    cross join lateral concat(case
      when length(left(w.text, 2 * p_max_characters)) < 2 * p_max_characters then w.text
      else left(w.text, p_max_characters) || right(w.text, p_max_characters)
    end) c (text)
    -- An error may quote a string with its escape sequences, as JSON and Python do, so return that form too.
    -- A worker that parses 12.50 prints 12.5.
    cross join lateral (
      values (c.text), (btrim(to_jsonb(c.text)::text, '"')),
        (case when jsonb_typeof(v.value) = 'number' and c.text like '%.%0'
          then regexp_replace(c.text, '(?<![.])0+$', '') end)) s (text)
    where lower(k.key) in (select lower(r.key) from unnest(p_keys) r (key))
      and s.text <> ''
      and (t.name in ('string', 'number') or s.text !~ '^[0-9]{1,2}$')
    group by s.text);
end
$$;

-- Returns the values that a job's kind redacts, in the spellings that these texts may have, or NULL if it redacts none.
-- They are collected from everything that a run receives: the payload, the context, the job's steps and the outcomes
-- of its waits.
create or replace function mdm._secret_values(p_job_id bigint, p_texts text[])
returns text[]
language plpgsql
stable
parallel safe
set standard_conforming_strings = on
as $$
declare
  c_address_length constant int := 254;
  c_at_sign constant text := '@|(%|x|00)40';  -- or its escape
  c_texts_per_part constant int := 100;  -- a result may have thousands, too many for a pattern to search them all
  c_cut_bytes constant int := 8000;  -- a worker may have truncated a text of this size
  c_all constant text := array_to_string(p_texts, '');
  -- Of a value that is longer than the texts, they can have only the start, or a later part if they were cut.
  c_max_characters constant int := (length(c_all) + 64) * case when octet_length(c_all) < c_cut_bytes then 1 else 4 end;
  c_has_question_mark constant boolean := c_all ~ '[?]|[%x0]3[fF]';  -- or its escape
  v_values text[];
begin
  select array(
    select distinct v.text
    from (
      values (j.payload), (j.context)
      union all
      select s.value from mdm.aa_job_step s where s.job_id = j.id
      union all
      select w.outcomes from mdm.aa_job_wait w where w.job_id = j.id) i (input)
    cross join lateral unnest(mdm._redacted_values(i.input, k.redact, c_max_characters)) r (text)
    cross join lateral (
      values (r.text),
        -- When the runner explains why it could not store a result, it writes a question mark for each character that
        -- is not ASCII. Converting a long value in the same way is slow, so do it only if a text has a question mark.
        (case when c_has_question_mark then regexp_replace(r.text, '[^[:ascii:]]', '?', 'g') end)) v (text)
    where v.text is not null)
  into v_values
  from mdm.aa_job j
  cross join lateral (select a.redact from mdm.aa_job_kind a where a.job_kind = j.job_kind and a.redact <> '{}') k
  where j.id = p_job_id;
  if not found then
    return null;
  end if;

  -- A server may quote an email address in another case. That spelling is then a value in all texts, which may have it
  -- cut or shortened. "***=" makes the rest of a pattern literal.
  if c_all ~ c_at_sign and array_to_string(v_values, '') ~ '@' then
    v_values := array(
      with part (text, folded) as materialized (
        select string_agg(r.reading, chr(10) order by t.place),
          string_agg(lower(upper(r.reading)), chr(10) order by t.place)
        from unnest(p_texts) with ordinality t (text, place)
        cross join lateral mdm._text_readings(t.text) r
        where t.text ~ c_at_sign
        group by t.place / c_texts_per_part),
      address (text, folded) as materialized (
        select v.text, lower(upper(v.text))
        from unnest(v_values) v (text)
        where strpos(v.text, '@') > 1 and length(v.text) <= c_address_length)
      select unnest(v_values)
      union
      select (regexp_matches(p.text, '***=' || a.text, 'gi'))[1]
      from address a
      join part p on strpos(p.folded, a.folded) > 0);
  end if;

  -- The traceback of an exception group puts a margin before each line of a value.
  if strpos(c_all, ' | ') > 0 then
    v_values := v_values || array(
      select replace(v.text, chr(10), m.margin)
      from (select distinct (regexp_matches(c_all, '\n {1,30}[|] ', 'g'))[1]) m (margin)
      join unnest(v_values) v (text) on strpos(v.text, chr(10)) > 0);
  end if;
  return v_values;
end
$$;

-- Returns an error, traceback or note of a job without the values that its kind redacts.
-- A worker may send megabytes, which are slow to search, so only as much is kept as the largest step can hold.
create or replace function mdm._redact_error(p_job_id bigint, p_text text)
returns text
language plpgsql
stable
parallel safe
as $$
declare
  c_max_characters constant int := 65536;
begin
  return (mdm.redact_texts(p_job_id, array[left(p_text, c_max_characters)]))[1];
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

-- Returns the payloads of a job's audit rows in the same order, with each provider_reply and key redacted.
-- A reply is stored whole, because bounces are matched by it, and may quote a redacted value. All replies are redacted
-- in one call, because each call reads the job's payload.
create or replace function mdm._redact_replies(p_job_id bigint, p_payloads jsonb[])
returns jsonb[]
language plpgsql
stable
parallel safe
as $$
declare
  c_replies constant text[] := array(select p.payload ->> 'provider_reply' from unnest(p_payloads) p (payload));
begin
  return array(
    select case
      when r.reply is null and not r.payload ? 'idempotency_key' then r.payload
      else r.payload || jsonb_strip_nulls(jsonb_build_object(
        'provider_reply', r.reply, 'idempotency_key', mdm._shown_key(p_job_id, r.payload ->> 'idempotency_key')))
    end
    from unnest(p_payloads, mdm.redact_texts(p_job_id, c_replies)) r (payload, reply));
end
$$;
