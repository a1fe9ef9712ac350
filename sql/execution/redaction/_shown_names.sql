-- The names and keys of a job as operators see them. A handler may build them from a value that its kind redacts.
-- They are stored as given, because they identify steps, waits, signals and jobs, and are masked only when shown.

-- Returns whether the secrets of a job are quick to collect, so that a list can do it for each of its jobs.
create or replace function mdm._has_small_inputs(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_most_inputs constant int := 50;
  c_most_bytes constant int := 65536;
begin
  return (
    select count(*) <= c_most_inputs and sum(i.bytes) <= c_most_bytes
    from (
      select pg_column_size(j.payload) from mdm.aa_job j where j.id = p_job_id
      union all
      select pg_column_size(s.value) from mdm.aa_job_step s where s.job_id = p_job_id
      union all
      select pg_column_size(w.outcomes) from mdm.aa_job_wait w where w.job_id = p_job_id
      limit c_most_inputs + 1) i (bytes));
end
$$;

-- Returns whether a job exists, and its kind redacts any keys.
create or replace function mdm._has_redaction(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select (select k.redact <> '{}' from mdm.aa_job_kind k where k.job_kind = j.job_kind)
    from mdm.aa_job j
    where j.id = p_job_id) is true;
end
$$;

-- Returns the names in the same order, with "[redacted]" for each secret of the job.
-- Masked names may look alike, so each is followed by its element of p_labels, if it has one. Names that would take too
-- long to search are hidden whole. With p_in_list, that limit is much lower.
create or replace function mdm._shown_names(
  p_job_id bigint,
  p_names text[],
  p_labels text[] default null,
  p_in_list boolean default false)
returns text[]
language plpgsql
stable
parallel safe
set jit = off
set plan_cache_mode = force_generic_plan
set standard_conforming_strings = on
as $$
declare
  c_most_work constant bigint := 100000000;  -- secrets times bytes, as in _shown_result
  c_all constant text := array_to_string(p_names, '');
  v_values text[];
  v_masked text[];
begin
  if coalesce(c_all, '') = '' or not mdm._has_redaction(p_job_id) then
    return p_names;
  elsif not p_in_list or mdm._has_small_inputs(p_job_id) then
    v_values := mdm._secret_values(p_job_id, p_names);
    if cardinality(v_values)::bigint * octet_length(c_all) <= c_most_work then
      -- Most names have no escape and no secret, and masking has a fixed cost.
      if c_all !~ '[\\%+]' and not exists (
        select from unnest(v_values) v (text) where strpos(c_all, mdm._value_start(v.text)) > 0)
      then
        return p_names;
      end if;
      v_masked := array(select mdm._mask_strings(
        array(select coalesce(nullif(n.name, ''), ' ') from unnest(p_names) n (name)), v_values));
    end if;
  end if;
  return array(
    select case
      when coalesce(n.name, '') = '' or n.masked = n.name then n.name
      else concat(coalesce(n.masked, '[redacted]'), ' #' || n.label)
    end
    from unnest(p_names, v_masked, p_labels) n (name, masked, label));
end
$$;

-- Does the same for one name.
create or replace function mdm._shown_name(
  p_job_id bigint,
  p_name text,
  p_label text default null,
  p_in_list boolean default false)
returns text
language sql
stable
parallel safe
as $$
  select (mdm._shown_names(p_job_id, array[p_name], array[p_label], p_in_list))[1];
$$;

-- Returns the keys of a job that _note_secret_keys has noted, with the names of their columns. Inlined.
create or replace function mdm._secret_keys(p_job_id bigint)
returns table (name jsonb, key text)
language sql
stable
parallel safe
as $$
  select s.value, (
    select case s.value when '"lock_key"' then j.lock_key when '"idempotency_key"' then j.idempotency_key end
    from mdm.aa_job j
    where j.id = p_job_id)
  from mdm.aa_job_step s
  where s.job_id = p_job_id and s.name > 'jobrunner.secret k' and s.name < 'jobrunner.secret l';
$$;

-- Notes which keys of these jobs have a secret of the job at the same place in p_source_ids, so that they stay hidden.
-- Call it before a source is deleted, or loses its link to the job. It never waits, which could deadlock: each note
-- has a name of its own, and the jobs are not locked. A note may outlast a job that is deleted at the same time, and
-- therefore holds no key.
create or replace function mdm._note_secret_keys(p_source_ids bigint[], p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  insert into mdm.aa_job_step (job_id, name, value)
  select m.job_id, 'jobrunner.secret key ' || gen_random_uuid()::text, to_jsonb(m.name)
  from (
    select array_agg(g.job_id) as job_ids, array_agg(k.name) as names, array_agg(k.key) as keys,
      -- Each key is masked once, because thousands of successors may have inherited it.
      jsonb_object(array_agg(distinct k.key), mdm._shown_names(g.source_id, array_agg(distinct k.key), null, true))
        as shown
    from unnest(p_source_ids, p_job_ids) g (source_id, job_id)
    cross join lateral (select a.idempotency_key, a.lock_key from mdm.aa_job a where a.id = g.job_id offset 0) j
    cross join lateral (values ('idempotency_key', j.idempotency_key), ('lock_key', j.lock_key)) k (name, key)
    where k.key is not null
    group by g.source_id
    offset 0) s
  cross join lateral unnest(s.job_ids, s.names, s.keys) m (job_id, name, key)
  where s.shown ->> m.key <> m.key
    and (select true from mdm._secret_keys(m.job_id) n where n.name = to_jsonb(m.name) limit 1) is null
  group by m.job_id, m.name;
end
$$;

-- Returns the jobs whose secrets may be in a key of this job: itself, a workflow that waits for it, and the first job
-- of its own workflow. Most keys have none, and this test is much cheaper than masking, because the planner inlines it.
-- It must miss no spelling that _secret_values has, so it also returns a job in any doubt, or with large inputs.
create or replace function mdm._key_sources(p_job_id bigint, p_key text)
returns table (id bigint)
language sql
stable
parallel safe
as $$
  select j.id
  from (
    select p_job_id
    union all
    (select i.job_id from mdm.aa_job_wait_item i where i.child_id = p_job_id limit 3)
    union all
    select c.first_id from mdm.aa_job_continuation c where c.job_id = p_job_id) s (id)
  cross join lateral (
    select a.id, a.payload, a.context, (
      select case when k.shown_in_keys is null then k.redact
        else array(select r.key from unnest(k.redact) r (key) where r.key <> all (k.shown_in_keys)) end as redact
      from mdm.aa_job_kind k
      where k.job_kind = a.job_kind)
    from mdm.aa_job a
    where a.id = s.id
    offset 0) j
  where p_key <> '' and case when j.redact <> '{}' then p_key ~ E'[\\\\%+?\n]' or exists (
    select
    from (
      select d.value, row_number() over ()
      from (
        values (j.payload), (j.context)
        union all
        select t.value from mdm.aa_job_step t where t.job_id = j.id
        union all
        select w.outcomes from mdm.aa_job_wait w where w.job_id = j.id) d (value)) i (input, place)
    where case when i.place > 50 or pg_column_size(i.input) > 65536 then true else exists (
      select
      from jsonb_path_query(i.input, 'strict $.** ? (@.type() == "object")') o (value)
      cross join lateral jsonb_object_keys(o.value) k (key)
      cross join lateral jsonb_path_query(
        case when exists (select from unnest(j.redact) r (key) where lower(r.key) = lower(k.key))
          then o.value -> k.key end,
        'strict $.** ? (@.type() == "string" && @ != "" || @.type() == "number" && @.abs() < 1e100)') v (value)
      cross join lateral left(v.value #>> '{}', 255) b (text)
      -- A number may have lost its last zeros, and an address may be in another case.
      where strpos(p_key, rtrim(mdm._value_start(b.text), '0')) > 0
        or (strpos(p_key, '@') > 0 and strpos(b.text, '@') > 0 and length(b.text) < 255)) end) end
  union all
  select p_job_id from mdm._secret_keys(p_job_id) n where strpos(p_key, n.key) > 0;
$$;

-- Returns an idempotency key or lock key of a job without the secrets of the jobs that may have built it.
create or replace function mdm._shown_key(p_job_id bigint, p_key text, p_in_list boolean default false)
returns text
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_key text := p_key;
  v_source_id bigint;
begin
  if p_key is null then
    return null;
  elsif exists (select from mdm._secret_keys(p_job_id) n where n.key = p_key) then
    return '[redacted]';
  end if;
  foreach v_source_id in array array(select s.id from mdm._key_sources(p_job_id, p_key) s) loop
    v_key := mdm._shown_name(v_source_id, v_key, null, p_in_list);
  end loop;
  return v_key;
end
$$;

-- Returns a sentence about a job with its lock key as it is shown.
create or replace function mdm._with_shown_lock_key(p_job mdm.aa_job, p_text text)
returns text
language sql
stable
parallel safe
as $$
  select case
    when strpos(p_text, p_job.lock_key) > 0
      then replace(p_text, p_job.lock_key, mdm._shown_key(p_job.id, p_job.lock_key))
    else p_text
  end;
$$;

-- Returns the wait item that a masked signal key, or only its label, stands for. Returns no row for any other key.
-- job_workflow ends such a key with a label such as "#2.1", which has the number of the wait and the item's place.
create or replace function mdm._signal_items(p_job_id bigint, p_shown text)
returns setof mdm.aa_job_wait_item
language plpgsql
stable
parallel safe
as $$
declare
  c_label constant int[] := regexp_match(p_shown, '(?:^|[[]redacted[]].* )#([0-9]{1,9})[.]([0-9]{1,9})$')::int[];
begin
  return query
    select i.*
    from mdm.aa_job_wait_item i
    where (i.job_id, i.wait_no, i.place) = (p_job_id, c_label[1], c_label[2])
      and (i.signal = i.signal) is true  -- not null; this form keeps the planner to the primary key
      and exists (select from mdm.aa_job j where j.id = p_job_id);
end
$$;
