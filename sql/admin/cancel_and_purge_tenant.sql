-- Closes a customer's account while its jobs are running. It takes its locks in the order of purge_tenant.
create or replace function mdm.cancel_and_purge_tenant(p_tenant_id uuid, p_reason text)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
declare
  c_max_tries constant int := 10;
  v_locked bigint := 0;
  v_locked_before bigint;
  v_counts jsonb;
begin
  perform mdm.require_isolation();
  perform from mdm.aa_job_schedule s where s.tenant_id = p_tenant_id for update;
  for i in 1 .. c_max_tries loop
    v_locked_before := v_locked;
    v_locked := mdm._lock_and_stop_tenant(p_tenant_id, p_reason);
    -- A pass misses a job with a lower ID that commits late, and that job could leave successors. So the last pass
    -- must find nothing new.
    continue when v_locked > v_locked_before and i < c_max_tries;
    begin
      select to_jsonb(p) into v_counts from mdm.purge_tenant(p_tenant_id, p_reason) p;
      exit;
    exception
      when sqlstate 'MJ004' then  -- another job was committed and claimed in between
        if i = c_max_tries then
          raise;
        end if;
    end;
  end loop;
  return v_counts;
end
$$;

comment on function mdm.cancel_and_purge_tenant(uuid, text) is
  'Cancels a tenant''s jobs, erases what purge_tenant erases, and returns its counts as an object. Running jobs are '
  'cancelled and audited as by stop_job; the others are erased before they can start. No on_death job runs. Errors: '
  'MJ005 missing tenant or reason; MJ007 as for purge_tenant.';
