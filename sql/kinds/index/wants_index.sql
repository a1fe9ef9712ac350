-- Polled during a build, so that reverting the setting cancels it early.
create or replace function mdm.wants_index(p_job_id bigint, p_lease_no bigint, p_statement text)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_job record;
begin
  perform mdm.require_isolation();
  v_job := mdm._index_job(p_job_id, p_lease_no);
  return coalesce(
    regexp_replace(mdm._old_index_form(v_job.definition), '^CREATE INDEX ', 'create index concurrently ')
      = mdm._old_index_form(p_statement),
    false);
end
$$;

comment on function mdm.wants_index(bigint, bigint, text) is
  'Returns whether a build statement from sync_index still matches the settings of its attribute or type. Errors: '
  'MJ001 lease lost, MJ005 invalid payload.';
