-- Creating and joining shared limits. Kinds and shared limits have one namespace, because tenants' rates, cool-downs
-- and declarations refer to either by name.

-- Called after inserting a kind. The primary key of aa_job_shared_limit serializes this with _create_shared_limit:
-- whichever of the two inserts second waits for the other's transaction, even though this row is deleted at once.
create or replace function mdm._reserve_kind_name(p_job_kind text)
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_job_shared_limit (name) values (p_job_kind) on conflict (name) do nothing;
  if not found then
    perform mdm._raise('MJ005', format('%s is the name of a shared limit, so no kind can have it', p_job_kind), null,
      'Give the kind another name. To change the limit, use mdm.set_shared_limit.');
  end if;
  delete from mdm.aa_job_shared_limit l where l.name = p_job_kind;
end
$$;

comment on function mdm._reserve_kind_name(text) is
  'Raises MJ005 if a shared limit has the name of a new kind, and keeps others from creating one. Private.';

create or replace function mdm._create_shared_limit(p_name text)
returns boolean
language plpgsql
as $$
begin
  if (p_name ~ '^[A-Za-z_][A-Za-z0-9_.:-]{0,199}$') is not true then
    perform mdm._raise('MJ005', format('%L is not a valid name for a shared limit', left(p_name, 250)), null,
      'A name has up to 200 ASCII letters, digits and "_.:-", and starts with a letter or "_".');
  end if;
  insert into mdm.aa_job_shared_limit (name) values (p_name) on conflict (name) do nothing;
  if not found then
    return false;
  elsif current_setting('transaction_isolation') <> 'read committed' then
    perform mdm._raise('MJ007', 'creating a shared limit needs READ COMMITTED',
      'An older snapshot could miss a new kind of the same name.', 'Run: begin isolation level read committed;');
  elsif exists (select from mdm.aa_job_kind k where k.job_kind = p_name) then
    perform mdm._raise('MJ005', format('%s is the name of a kind, so no shared limit can have it', p_name), null,
      'Give the shared limit another name. To change the kind, use mdm.set_job_kind.');
  end if;
  -- A deleted kind may have left its declaration behind.
  delete from mdm.aa_job_declaration d where d.job_kind = p_name;
  return true;
end
$$;

comment on function mdm._create_shared_limit(text) is
  'Creates a shared limit without settings, and returns whether it was missing. Raises MJ005 for an invalid name or '
  'that of a kind, and MJ007 outside READ COMMITTED. Private.';

create or replace function mdm._parse_limit_settings(p_name text, p_settings jsonb)
returns jsonb
language plpgsql
as $$
declare
  c_known constant text[] := array['max_running', 'max_rate', 'burst', 'max_running_per_tenant', 'max_rate_per_tenant',
    'burst_per_tenant'];
  v_settings jsonb := coalesce(p_settings, '{}');
  v_key text;
  v_value text;
  v_subject text;
  v_most int;
begin
  if jsonb_typeof(v_settings) <> 'object' then
    perform mdm._raise('MJ005', 'p_settings is not a JSON object', null,
      mdm._json_hint(v_settings, 'Pass {"max_rate": "9/s", ...}.'));
  end if;
  for v_key, v_value in select s.key, s.value from jsonb_each_text(v_settings) s loop
    v_subject := format('bad setting for shared limit %s: %s', p_name, v_key);
    v_most := case when starts_with(v_key, 'burst') then 1000000 else mdm._unlimited() end;
    if v_key <> all (c_known) then
      perform mdm._raise('MJ005', v_subject || ' is unknown', null,
        format('The settings are %s.', array_to_string(c_known, ', ')));
    elsif v_value is null then
      continue;
    elsif starts_with(v_key, 'max_rate') then
      v_settings := v_settings || jsonb_build_object(v_key, mdm._parse_rate(v_value, v_subject));
    elsif coalesce(substring(v_value from '^[0-9]{1,10}$')::bigint, 0) not between 1 and v_most then
      perform mdm._raise('MJ005', format('%s must be a whole number from 1 to %s', v_subject, v_most), null,
        'Correct it, or leave the setting out.');
    end if;
  end loop;
  return v_settings;
end
$$;

comment on function mdm._parse_limit_settings(text, jsonb) is
  'Returns the settings of a shared limit in the form that the table takes. Raises MJ005 for an invalid one. Private.';

-- The jobs that a new member is running already can take the limit over its max_running.
create or replace function mdm._join_shared_limit(p_job_kind text, p_name text)
returns void
language plpgsql
as $$
begin
  update mdm.aa_job_shared_limit l set limits_set_at = clock_timestamp() where l.name = p_name;
  if not found then
    perform mdm._raise('MJ005', format('bad setting for kind %s: unknown shared limit %L', p_job_kind, p_name), null,
      'Declare it with jobs.limit() or mdm.set_shared_limit, or check the name in mdm.v_job_shared_limit.');
  end if;
end
$$;

comment on function mdm._join_shared_limit(text, text) is
  'Locks the shared limit that a kind is joining, and notes the time. Raises MJ005 if it does not exist. Private.';

create or replace function mdm._notify_members(p_name text)
returns void
language plpgsql
as $$
begin
  perform mdm._notify_runners(k.job_kind) from mdm.aa_job_kind k where k.shared_limit = p_name;
end
$$;

comment on function mdm._notify_members(text) is 'Notifies the waiting runners of a shared limit''s kinds. Private.';
