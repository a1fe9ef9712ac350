-- The database removes only a job's own secrets from its error. A worker that handles several jobs in one call needs
-- the keys, to remove the secrets of the other jobs.
create or replace function mdm.get_redacted_keys(p_kinds text[])
returns jsonb
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select coalesce(jsonb_object_agg(k.job_kind, k.redact), '{}')
  from mdm.aa_job_kind k
  where k.job_kind = any (p_kinds);
$$;

comment on function mdm.get_redacted_keys(text[]) is
  'Returns an object with the setting redact of each registered kind in p_kinds. A worker that stores one error for '
  'several jobs must first remove the values of all of them.';
