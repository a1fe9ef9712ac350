-- The three-way merge of declare_job_kind, for a shared limit.
create or replace function mdm.declare_shared_limit(
  p_name text,
  p_settings jsonb default '{}',
  p_mode text default 'deploy',
  p_actor_principal_id uuid default null)
returns table (outcome text, setting text, value text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_settings jsonb;
  v_is_new boolean;
begin
  perform mdm.require_isolation();
  perform mdm._refuse_bound_login();
  v_settings := mdm._parse_limit_settings(p_name, p_settings);
  v_is_new := mdm._lock_shared_limit(p_name);
  if v_is_new then
    perform mdm.set_shared_limit(p_name, v_settings, p_actor_principal_id);
    return query select 'registered', null, null;
  end if;
  return query select d.* from mdm._merge_declaration(p_name, v_settings, null, p_mode, p_actor_principal_id) d;
end
$$;

comment on function mdm.declare_shared_limit(text, jsonb, text, uuid) is
  'Registers a shared limit as application code declares it. p_settings is as in set_shared_limit. A value is applied '
  'when its declaration changes; otherwise an operator''s override stays. p_mode and the outcomes are those of '
  'declare_job_kind. Errors: MJ005 invalid argument, or the name of a kind; MJ007 as for set_shared_limit. Unlike '
  'declare_job_kind, it takes no schedule, and so never raises MJ003.';
