-- Removes the values that a job's kind redacts from errors, notes or replies, and reads the job only once for all.
-- A text may quote a value in any form, so two rules apply. First, the lines in which PostgreSQL and SQLAlchemy list
-- rows and parameters are dropped, with all that follows them up to the next exception of a traceback. So is an input
-- that pydantic has shortened to its two ends. Second, each secret value is replaced in the remaining text, where the
-- functions of _masking.sql find it.
create or replace function mdm.redact_texts(p_job_id bigint, p_texts text[])
returns text[]
language plpgsql
stable
parallel safe
-- The planner expects a thousand rows of each nested function, and would spend seconds on JIT.
set jit = off
set plan_cache_mode = force_generic_plan
set standard_conforming_strings = on
as $$
declare
  c_cut_bytes constant int := 8000;  -- a worker may have truncated a text of this size
  -- A prefix that names the error is kept. Runners read those in the second line.
  c_name constant text := '^(?:\w*(?:Error|Exception)'
    '|HandlerTimeout|(?:ReadOnlyStandby|LoginLost|LifespanEnded|NeedsNewerRunner)_\d+): ';
  v_values text[];
  v_redacted text[] := '{}'::text[];
  v_whole text;
  v_text text;
  v_name text;
begin
  if coalesce(array_to_string(p_texts, ''), '') = '' then
    return p_texts;
  end if;
  v_values := mdm._secret_values(p_job_id, p_texts);
  if v_values is null then
    return p_texts;
  end if;
  foreach v_whole in array p_texts loop
    v_text := regexp_replace(v_whole,
      '\n(DETAIL:|CONTEXT:|QUERY:|LINE \d+:|\[SQL:)((?!\n\n(The above exception|During handling of)).)*'
      '|input_value=[^\n]{0,30}\.\.\.[^\n]{0,30}, (?=input_type=)', '', 'g');
    if v_text <> '' and v_values <> '{}' then
      v_name := coalesce(substring(v_text from c_name), '');
      v_text := mdm._mask_values(v_text, v_values, octet_length(v_whole) >= c_cut_bytes);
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
