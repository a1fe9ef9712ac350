-- Removes the values that a job's kind redacts from errors, notes or replies, and reads the job only once for all.
-- A text may quote a value in any form, so two rules apply. First, the lines in which PostgreSQL and SQLAlchemy list
-- rows and parameters are dropped, with all that follows them up to the next exception of a traceback. Second, each
-- secret value is replaced in the remaining text, where the functions of _masking.sql find it. The secrets are
-- collected from everything that a run receives: the payload, the context, the job's steps and the outcomes of its
-- waits.
create or replace function mdm.redact_texts(p_job_id bigint, p_texts text[])
returns text[]
language plpgsql
stable
parallel safe
-- The planner expects a thousand rows of each nested function, and would spend seconds on JIT.
set jit = off
set plan_cache_mode = force_generic_plan
as $$
declare
  c_address_length constant int := 254;
  c_margin constant int := 32;  -- keeps a shortened value longer than its start
  -- A prefix that names the error is kept. Runners read those in the second line.
  c_name constant text := '^(?:\w*(?:Error|Exception)'
    '|HandlerTimeout|(?:ReadOnlyStandby|LoginLost|LifespanEnded|NeedsNewerRunner)_\d+): ';
  v_keys text[];
  v_all text;
  v_has_cut boolean;
  v_max_characters int;
  v_values text[];
  v_quoted text[];
  v_redacted text[] := '{}'::text[];
  v_whole text;
  v_text text;
  v_name text;
  v_ranges int4multirange;
begin
  if coalesce(array_to_string(p_texts, ''), '') = '' then
    return p_texts;
  end if;
  select k.redact
  into v_keys
  from mdm.aa_job j
  cross join lateral (select a.redact from mdm.aa_job_kind a where a.job_kind = j.job_kind and a.redact <> '{}') k
  where j.id = p_job_id;
  if not found then
    return p_texts;
  end if;

  select string_agg(r.reading, chr(10) order by t.place), bool_or(mdm._may_be_cut(t.text))
  into v_all, v_has_cut
  from unnest(p_texts) with ordinality t (text, place)
  cross join lateral mdm._readings(t.text) r;
  -- Of a value that is longer than the texts, they can have only the start, or a part of the end if they were cut.
  v_max_characters := greatest(length(v_all) + c_margin, case when v_has_cut then mdm._max_error_bytes() end);
  v_values := array(
    select distinct v.text
    from mdm.aa_job j
    cross join lateral (
      values (j.payload), (j.context)
      union all
      select s.value from mdm.aa_job_step s where s.job_id = j.id
      union all
      select w.outcomes from mdm.aa_job_wait w where w.job_id = j.id) i (input)
    cross join lateral unnest(mdm._redacted_values(i.input, v_keys, v_max_characters)) r (text)
    cross join lateral (
      values (r.text),
        -- When the runner explains why it could not store a result, it writes a question mark for each character that
        -- is not ASCII. Converting a long value in the same way is slow, so do it only if a text has a question mark.
        (case when strpos(v_all, '?') > 0 then regexp_replace(r.text, '[^[:ascii:]]', '?', 'g') end)
      union all
      -- A server may quote an email address in another case. "***=" makes the rest of a pattern literal.
      select (regexp_matches(v_all, '***=' || r.text, 'gi'))[1]
      where strpos(r.text, '@') > 1
        and length(r.text) <= c_address_length
        and strpos(lower(v_all), lower(r.text)) > 0) v (text)
    where j.id = p_job_id
      and v.text is not null);
  v_quoted := array(
    select v.text
    from unnest(v_values) v (text)
    where strpos(v_all, mdm._value_start(v.text)) > 0
    order by length(v.text) desc);

  foreach v_whole in array p_texts loop
    v_text := regexp_replace(v_whole,
      '\n(DETAIL:|CONTEXT:|QUERY:|LINE \d+:|\[SQL:)((?!\n\n(The above exception|During handling of)).)*', '', 'g');
    if v_text <> '' and (v_quoted <> '{}' or v_has_cut) then
      v_name := coalesce(substring(v_text from c_name), '');
      v_ranges := mdm._secret_ranges(v_text, v_quoted, case when mdm._may_be_cut(v_whole) then v_values end);
      v_text := mdm._mask_literal_values(v_text, v_quoted);
      if not isempty(v_ranges) then
        select string_agg(case when v_ranges @> c.place::int then chr(1) else c.letter end, '' order by c.place)
        into v_text
        from string_to_table(v_text, null) with ordinality c (letter, place);
      end if;
      v_text := v_name || regexp_replace(substr(v_text, length(v_name) + 1), chr(1) || '+', '[redacted]', 'g');
    end if;
    v_redacted := array_append(v_redacted, v_text);
  end loop;
  return v_redacted;
end
$$;

comment on function mdm.redact_texts(bigint, text[]) is
  'Returns the texts in the same order, with "[redacted]" for each value of the job that its kind redacts, as in the '
  'job''s stored errors. Call it in your own functions that run as mdm_owner and show texts about a job. If the job '
  'does not exist, its values are unknown, and the texts are returned unchanged.';
