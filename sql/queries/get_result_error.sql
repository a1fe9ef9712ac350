-- Completes get_job and show_job, whose columns are released.
create or replace function mdm.get_result_error(p_job_id bigint)
returns text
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
  return (
    select e.outcome ->> 'error'
    from mdm._ending_of_job(p_job_id) e
    where e.outcome ->> 'status' in ('done', 'no_result'));
end
$$;

comment on function mdm.get_result_error(bigint) is
  'Returns why the result of a done job could not be stored, for example because it was too large or not JSON, '
  'or because the handler had finished the job and never returned. '
  'Returns NULL for any other job, including one whose handler returned nothing.';
