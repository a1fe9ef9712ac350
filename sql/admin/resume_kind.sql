-- Ends the pause of a kind.
create or replace function mdm.resume_kind(p_job_kind text, p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  perform mdm._refuse_bound_login();
  update mdm.aa_job_kind k
  set paused_until = null,
    paused_reason = null
  where k.job_kind = p_job_kind;
  if not found then
    raise exception using errcode = 'MJ003',
      message = format('unknown job kind %s', coalesce(quote_literal(p_job_kind), 'NULL')),
      hint = 'Check the name in mdm.v_job_kind.';
  end if;
  perform mdm.write_audit('job_kind_changed', p_actor_principal_id, null, 'job_kind', p_job_kind,
    '{"paused_until": "resumed"}');
end
$$;

comment on function mdm.resume_kind(text, uuid) is
  'Resumes a paused kind. Audited as job_kind_changed. Errors: MJ003 unknown kind; MJ007 the login is bound to '
  'tenants.';
