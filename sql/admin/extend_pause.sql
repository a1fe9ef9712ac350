-- Pauses a kind for an automatic check, which must not shorten the pause of an operator. The check cannot compare the
-- times itself, because the operator's pause could commit between its read and its write.
create or replace function mdm.extend_pause(
  p_job_kind text,
  p_until timestamptz,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_paused_until timestamptz;
begin
  perform mdm.require_isolation();
  perform mdm._refuse_bound_login();
  if p_until is null then
    raise exception using errcode = 'MJ005', message = 'p_until must not be NULL',
      hint = 'Pass the end of the pause, or call mdm.pause_kind for a pause without an end.';
  end if;
  select k.paused_until
  into v_paused_until
  from mdm.aa_job_kind k
  where k.job_kind = p_job_kind
  for no key update;
  if v_paused_until is null or v_paused_until < p_until then
    perform mdm.pause_kind(p_job_kind, p_until, p_reason, p_actor_principal_id);
  end if;
end
$$;

comment on function mdm.extend_pause(text, timestamptz, text, uuid) is
  'Like pause_kind, but changes nothing if the kind is already paused until p_until or later. Use it in automatic '
  'checks, so that they never shorten the pause of an operator. Errors: MJ003 unknown kind; MJ005 p_until is NULL; '
  'MJ007 the login is bound to tenants.';
