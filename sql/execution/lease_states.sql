-- Does what lease_state does, for many leases. A runner asks about each job that has called ctx.finish, and nearly all
-- of those are done, so they are recognized without a call for each. It is volatile for the same reason as lease_state.
create or replace function mdm.lease_states(p_job_ids bigint[], p_lease_nos bigint[])
returns setof text
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query
    select coalesce(
      (select 'done'
        from mdm.aa_job j
        where j.id = l.job_id
          and j.lease_no = l.lease_no
          and j.status::text = 'done'),  -- as text, to keep the planner on the primary key
      mdm.lease_state(l.job_id, l.lease_no))
    from unnest(p_job_ids, p_lease_nos) with ordinality l (job_id, lease_no, place)
    order by l.place;
end
$$;

comment on function mdm.lease_states(bigint[], bigint[]) is
  'Returns the lease_state of each pair of a job and a lease number, in their order.';
