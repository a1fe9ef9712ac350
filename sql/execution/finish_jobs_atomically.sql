-- Marks many jobs done, or none. It is the last statement of a transaction that holds the writes of all these jobs, so
-- that they share one commit and none of them is stored without its job's completion.
create or replace function mdm.finish_jobs_atomically(
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
declare
  v_done bigint[];
  v_lost record;
begin
  v_done := array(select mdm.finish_jobs(p_job_ids, p_lease_nos, p_actor_principal_id));
  if cardinality(v_done) = coalesce(cardinality(p_job_ids), cardinality(p_lease_nos), 0) then
    return;
  end if;

  -- Choose the job for the error: one that was not finished, or else one that is listed twice. A job that is listed
  -- twice was finished only once, so name its other lease: the error must not suggest that the job is already done.
  select g.id, g.lease_no
  into v_lost
  from unnest(p_job_ids, p_lease_nos) g (id, lease_no)
  order by coalesce(g.id = any (v_done), false), count(*) over (partition by g.id) desc, g.id,
    mdm.lease_state(g.id, g.lease_no) = 'done'
  limit 1;
  perform mdm._raise_lease_lost(v_lost.id, v_lost.lease_no);
end
$$;

comment on function mdm.finish_jobs_atomically(bigint[], bigint[], uuid) is
  'Marks many jobs done. Call it in the transaction of their writes: if any lease is lost, it raises MJ001 and all '
  'those writes are rolled back. Then extend_jobs tells which leases are still valid. Raises MJ005 if the arrays '
  'differ in length.';
