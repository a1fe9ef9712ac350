-- Applies the settings that differ between two declarations of a locked kind.
create or replace function mdm._declare_settings(
  p_kind mdm.aa_job_kind,
  p_old jsonb,
  p_new jsonb,
  p_actor_principal_id uuid)
returns table (outcome text, setting text, value text)
language plpgsql
as $$
declare
  v_changes jsonb := mdm._changed_keys(p_new, p_old);
  v_after mdm.aa_job_kind;
begin
  -- A setting that the code no longer mentions returns to its column default, unless an operator has changed it.
  -- The defaults are constants, such as 10 or '00:00:30'::interval.
  select v_changes || coalesce(jsonb_object_agg(a.attname, btrim(split_part(pg_get_expr(d.adbin, d.adrelid), '::', 1), '''')), '{}')
  into v_changes
  from pg_attribute a
  left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
  where a.attrelid = 'mdm.aa_job_kind'::regclass
    and p_old ? a.attname
    and not p_new ? a.attname
    and to_jsonb(jsonb_populate_record(p_kind, p_old)) -> a.attname = to_jsonb(p_kind) -> a.attname;

  v_after := jsonb_populate_record(p_kind, v_changes);
  if v_after is distinct from p_kind then
    perform mdm.set_job_kind(p_kind.job_kind, v_changes, p_actor_principal_id);
  end if;
  return query
    select 'changed', c.key, c.value
    from jsonb_each_text(mdm._changed_keys(to_jsonb(v_after), to_jsonb(p_kind))) c
    union all
    select 'overridden', c.key, c.value
    from jsonb_each_text(mdm._changed_keys(to_jsonb(v_after), to_jsonb(jsonb_populate_record(v_after, p_new)))) c;
end
$$;

comment on function mdm._declare_settings(mdm.aa_job_kind, jsonb, jsonb, uuid) is
  'The settings half of mdm.declare_job_kind. Private.';
