-- Ends the holds whose work has stopped. The caller wakes the jobs that were waiting for them.
create or replace function mdm._drop_holds(p_runner_id text, p_lease_nos bigint[])
returns bigint[]
language plpgsql
set jit = off
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
  v_job_ids bigint[];
begin
  with dropped as (
    delete from mdm.aa_job_hold d
    where d.lease_no = any (array(
      select h.lease_no
      from mdm.aa_job_hold h
      where (v_bound is null or h.tenant_id = any (v_bound))
        and case
          when h.runner_id = p_runner_id then h.lease_no = any (p_lease_nos)
          else h.runner_id not in (select r.runner_id from mdm._live_runners() r)
        end
      for update skip locked))
    returning d.job_id)
  select array_agg(distinct d.job_id)
  into v_job_ids
  from dropped d;
  return v_job_ids;
end
$$;

comment on function mdm._drop_holds(text, bigint[]) is
  'Deletes this runner''s holds for p_lease_nos, and those of runners that are gone. Returns their job ids, NULL = none. Private.';
