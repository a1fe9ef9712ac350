-- v_job_wait calls this with its reader's privileges. It returns all names at once, to collect the secrets only once.
create or replace function mdm.show_wait_names(p_job_id bigint)
returns table (wait_no int, name text)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query
    select unnest(array_agg(w.wait_no)),
      unnest(mdm._shown_names(p_job_id, array_agg(w.name), array_agg(w.wait_no::text)))
    from mdm.aa_job_wait w
    where w.job_id = p_job_id
      and w.wait_no > 0
      and exists (select from mdm.aa_job j where j.id = p_job_id);
end
$$;

comment on function mdm.show_wait_names(bigint) is
  'Returns the numbers and names of a job''s waits, without redacted values. Used by v_job_wait.';
