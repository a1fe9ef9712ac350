-- A job that has continued is done, so get_job alone cannot tell whether its workflow has ended.
create or replace function mdm.get_successor(p_job_id bigint)
returns bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_latest_id constant bigint := nullif(mdm._latest_job(p_job_id), p_job_id);
begin
  perform mdm.require_isolation();
  if c_latest_id is null then
    return null;
  end if;
  return (select c_latest_id from mdm.aa_job j where j.id in (p_job_id, c_latest_id) limit 1);
end
$$;

comment on function mdm.get_successor(bigint) is
  'Returns the latest job in which a workflow has continued after this one, or NULL if it has not or belongs to a '
  'tenant that the login cannot see. The first ID of a workflow works even after that job has been purged. For the '
  'final result, poll mdm.get_job(coalesce(mdm.get_successor(7), 7)).';
