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
declare
  c_most_waiters constant int := 3;
  v_key text;
  v_job_id bigint;
begin
  perform mdm.require_isolation();
  if p_job_id is not null then
    return (
      select (
        -- v_job_dlq reads a job's whole payload anyway, so its key is not hidden for that payload's size.
        select case when count(*) = 0 then p_key
          else mdm._shown_key(j.id, p_key, j.status <> 'dlq' or bool_or(s.id <> j.id)) end
        from mdm._key_sources(j.id, p_key) s)
      from mdm.aa_job j
      where j.id = p_job_id and (p_key in (j.idempotency_key, j.lock_key)) is true);
  end if;
  for v_job_id in
    select i.job_id
    from mdm.aa_job_wait_item i
    where i.signal = p_key and (select true from mdm.aa_job j where j.id = i.job_id)
    limit c_most_waiters
  loop
    v_key := mdm._shown_name(v_job_id, coalesce(v_key, p_key), null, true);
  end loop;
  return v_key;
end
$$;

comment on function mdm.show_key(bigint, text) is
  'Returns the idempotency key or lock key of a job without redacted values, or NULL if the job does not have p_key. '
  'Without a job, does the same for the key of a signal that a job has waited for. Used by the views.';
