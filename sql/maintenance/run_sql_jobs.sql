-- Runs SQL jobs without a runner, by hand or from pg_cron: claims one, commits each of its steps, and takes the next.
-- An error goes to fail_job like any other. It runs as the caller, because a procedure that commits cannot be SECURITY
-- DEFINER.
create or replace procedure mdm.run_sql_jobs(p_kinds text[] default null, p_limit int default 100)
language plpgsql
as $$
declare
  v_worker pg_catalog.text := pg_catalog.format('sql/%s/%s', pg_catalog.pg_backend_pid(), pg_catalog.gen_random_uuid());
  v_kinds pg_catalog.text[] := array(
    select k.kind
    from mdm.sql_job_kinds() k (kind)
    where p_kinds is null or k.kind operator(pg_catalog.=) any (p_kinds));
  v_job mdm.aa_job;
  v_ended boolean;
  v_error pg_catalog.text;
begin
  for i in 1 .. coalesce(p_limit, 100) loop
    select c.* into v_job from mdm.claim_job(v_worker, v_kinds) c;
    exit when not found;
    commit;
    loop
      v_error := null;
      begin
        v_ended := mdm.run_sql_job_step(v_job.id, v_job.lease_no);
      exception
        when others then
          v_error := pg_catalog.format('%s: %s', sqlstate, sqlerrm);
      end;
      if v_error is not null then
        -- MJ001: the lease is lost, so the job is no longer ours to fail. MJ005: a retry cannot succeed.
        if v_error operator(pg_catalog.!~~) 'MJ001%' then
          perform mdm.fail_job(v_job.id, v_job.lease_no, v_error, v_error operator(pg_catalog.!~~) 'MJ005%');
        end if;
        commit;
        exit;
      end if;
      commit;
      exit when v_ended;
    end loop;
  end loop;
end
$$;

comment on procedure mdm.run_sql_jobs(text[], int) is
  'Claims and runs up to p_limit due jobs of kinds that have a step_function. p_kinds restricts these kinds. It '
  'commits, so call it outside a transaction.';
