-- The views call this with their reader's privileges. It masks only a key that the job really has, or a caller could
-- try out guesses of a secret, character by character.
create or replace function mdm.show_key(p_job_id bigint, p_key text)
returns text
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return (
    select (
      -- v_job_dlq reads a job's whole payload anyway, so its key is not hidden for that payload's size.
      select case when count(*) = 0 then p_key
        else mdm._shown_key(j.id, p_key, j.status <> 'dlq' or bool_or(s.id <> j.id)) end
      from mdm._key_sources(j.id, p_key) s)
    from mdm.aa_job j
    where j.id = p_job_id and (p_key in (j.idempotency_key, j.lock_key)) is true);
end
$$;

comment on function mdm.show_key(bigint, text) is
  'Returns the idempotency key or lock key of a job without redacted values, or NULL if the job does not have p_key. '
  'Used by the views.';
