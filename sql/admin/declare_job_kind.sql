-- A three-way merge of the previous declaration, the new one and the stored settings: what the code changed is
-- applied, and what only an operator changed stays.
create or replace function mdm.declare_job_kind(
  p_job_kind text,
  p_settings jsonb default '{}',
  p_schedule jsonb default null,
  p_mode text default 'deploy',
  p_actor_principal_id uuid default null)
returns table (outcome text, setting text, value text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_settings jsonb := mdm._parse_settings(p_job_kind, p_settings);
  v_schedule jsonb := '{"timezone": "UTC", "missed": "once", "overlap": true}' || nullif(p_schedule, 'null');
  v_declaration jsonb := jsonb_build_array(v_settings, v_schedule);
  v_is_new boolean;
  v_kind mdm.aa_job_kind;
  v_old mdm.aa_job_declaration;
begin
  perform mdm.require_isolation();
  if coalesce(p_mode, '') not in ('deploy', 'start', 'overwrite') then
    perform mdm._raise('MJ005', format('p_mode is %L', left(p_mode, 50)), null, 'Use deploy, start or overwrite.');
  end if;
  if v_schedule is not null and v_schedule ->> 'cron' is null then
    perform mdm._raise('MJ005', 'p_schedule has no cron', null, 'Pass {"cron": "@daily"}, or NULL for no schedule.');
  end if;
  v_is_new := mdm.register_job_kind(p_job_kind, v_settings, p_actor_principal_id) is null;
  if v_is_new then
    -- A deleted kind may have left its declaration behind.
    delete from mdm.aa_job_declaration d where d.job_kind = p_job_kind;
    return query select 'registered', null, null;
  end if;
  -- This lock serializes deployments, starting runners and operators.
  select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = p_job_kind for no key update;
  select d.* into v_old from mdm.aa_job_declaration d where d.job_kind = p_job_kind;
  if p_mode = 'start' and v_declaration = any (v_old.superseded) then
    return query select 'superseded', null, null;
    return;
  end if;

  if p_mode = 'overwrite' then
    -- Forget the previous declaration, so that everything counts as changed.
    v_old.settings := coalesce(v_old.settings, '{}') - array(select jsonb_object_keys(v_settings));
    v_old.schedule := case when v_schedule is null then v_old.schedule end;
  end if;
  -- Without a previous declaration, any stored value may be an operator's, and stays.
  return query
    select d.*
    from mdm._declare_settings(v_kind, coalesce(v_old.settings, v_settings), v_settings, p_actor_principal_id) d;
  return query
    select d.*
    from mdm._declare_schedule(p_job_kind, v_old.schedule, v_schedule, v_old.settings is null, p_actor_principal_id) d;

  insert into mdm.aa_job_declaration as d (job_kind, settings, schedule)
  values (p_job_kind, v_settings, v_schedule)
  on conflict (job_kind) do update
  set settings = excluded.settings,
    schedule = excluded.schedule,
    superseded = array_append(array_remove(d.superseded, v_declaration), jsonb_build_array(d.settings, d.schedule))
  where jsonb_build_array(d.settings, d.schedule) <> v_declaration;
end
$$;

comment on function mdm.declare_job_kind(text, jsonb, jsonb, text, uuid) is
  'Registers a kind as application code declares it. p_settings is as in set_job_kind. p_schedule is as in '
  'alter_schedule, for a schedule named after the kind. A value is applied when its declaration changes; otherwise an '
  'operator''s override stays. The first declaration of an existing kind changes no stored value. p_mode is deploy, '
  'start (ignore a declaration that a later one has replaced) or overwrite (also discard overrides). Returns a row '
  'for each outcome: registered, scheduled, unscheduled, superseded, schedule_dropped, schedule_name_taken (by an '
  'application''s schedule, which stays), or changed and overridden with the setting and its current value. Errors: '
  'MJ003 a new schedule for a disabled kind; MJ005 invalid argument; MJ007 as for set_job_kind.';
