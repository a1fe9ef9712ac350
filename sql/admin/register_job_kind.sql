-- Registers a kind with the settings from its handler's code. An existing kind is left alone, because an operator may
-- have tuned it.
create or replace function mdm.register_job_kind(
  p_job_kind text,
  p_settings jsonb default '{}',
  p_actor_principal_id uuid default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_kind mdm.aa_job_kind;
begin
  perform mdm.require_isolation();
  perform mdm._refuse_bound_login();
  perform mdm._restore_seed(p_may_wait => false);
  -- A concurrent registration of the same kind waits here for the first to commit, and then finds the kind.
  insert into mdm.aa_job_kind (job_kind) values (p_job_kind) on conflict (job_kind) do nothing;
  if found then
    perform mdm._reserve_kind_name(p_job_kind);
    perform mdm.set_job_kind(p_job_kind, p_settings, p_actor_principal_id);
    return null;
  end if;
  select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = p_job_kind;
  return (
    select coalesce(jsonb_object_agg(o.key, o.value), '{}')
    from jsonb_each(to_jsonb(v_kind)) o
    join jsonb_each(to_jsonb(jsonb_populate_record(v_kind, mdm._parse_settings(p_job_kind, p_settings)))) n
      on n.key = o.key
    where n.value <> o.value);
exception
  when data_exception or check_violation or not_null_violation then
    raise exception using errcode = 'MJ005',
      message = format('kind %s cannot be registered: %s', coalesce(p_job_kind, 'NULL'), sqlerrm),
      hint = 'A name has up to 200 ASCII letters, digits and "_.:-", and starts with a letter or "_". '
        'The settings are those of set_job_kind.';
end
$$;

comment on function mdm.register_job_kind(text, jsonb, uuid) is
  'Creates a missing kind with p_settings (as in set_job_kind) and returns NULL. For an existing kind it changes '
  'nothing, and returns the stored settings that differ. To apply changes, use declare_job_kind. Errors: MJ005 '
  'invalid name or setting; MJ007 as for set_job_kind.';
