-- Completes get_job for a client that waits for a result. It is stable, so that both agree within one statement.
create or replace function mdm.is_result_pending(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return exists (
    select
    from mdm.aa_job_pending_result p
    where p.job_id = p_job_id and (select true from mdm.aa_job j where j.id = p_job_id));
end
$$;

comment on function mdm.is_result_pending(bigint) is
  'Returns whether a job is done, but its handler has yet to return and may return a result. If you poll get_job for '
  'a result, call both in one statement, and go on while this is true.';
