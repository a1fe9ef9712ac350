-- Applies the difference between two declarations of the schedule that is named after a kind.
create or replace function mdm._declare_schedule(
  p_job_kind text,
  p_old jsonb,
  p_new jsonb,
  p_keep_existing boolean,
  p_actor_principal_id uuid)
returns table (outcome text, setting text, value text)
language plpgsql
as $$
declare
  v_stored jsonb := (
    select to_jsonb(s) from mdm.aa_job_schedule s where s.tenant_id is null and s.name = p_job_kind for update);
  v_changes jsonb := mdm._changed_keys(case when not p_keep_existing then mdm._changed_keys(p_new, p_old) end, v_stored);
begin
  if p_new is null then
    if p_old is not null and v_stored ->> 'job_kind' = p_job_kind then
      perform mdm.drop_schedule(p_job_kind, null, p_actor_principal_id);
      return query select 'unscheduled', null, null;
    end if;
  elsif v_stored is null and p_new = p_old then
    return query select 'schedule_dropped', null, null;
  elsif v_stored is null then
    perform mdm.set_schedule(p_job_kind, p_new ->> 'cron', p_job_kind, p_timezone => p_new ->> 'timezone',
      p_missed => p_new ->> 'missed', p_actor_principal_id => p_actor_principal_id);
    perform mdm.alter_schedule(p_job_kind, p_new, null, p_actor_principal_id);
    return query select 'scheduled', null, null;
  elsif v_stored ->> 'job_kind' <> p_job_kind then
    -- an operator uses the name for another kind
    return query select 'overridden', 'job_kind', v_stored ->> 'job_kind';
  else
    perform mdm.alter_schedule(p_job_kind, v_changes, null, p_actor_principal_id);
    return query
      select 'changed', c.key, c.value
      from jsonb_each_text(v_changes) c
      union all
      select 'overridden', c.key, v_stored ->> c.key
      from jsonb_each(mdm._changed_keys(p_new, v_stored || v_changes)) c;
  end if;
end
$$;

comment on function mdm._declare_schedule(text, jsonb, jsonb, boolean, uuid) is
  'The schedule half of mdm.declare_job_kind. Private.';
