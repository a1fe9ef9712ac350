-- Closes a customer's account while its jobs are running. It takes its locks in the order of purge_tenant.
create or replace function mdm.cancel_and_purge_tenant(p_tenant_id uuid, p_reason text)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
declare
  c_max_passes constant int := 10;
  v_deadlocks int := 0;
  v_locked bigint;
  v_locked_before bigint;
  v_counts jsonb;
begin
  perform mdm.require_isolation();
  perform from mdm.aa_job_schedule s where s.tenant_id = p_tenant_id for update;
  while v_counts is null loop
    begin
      v_locked := 0;
      for i in 1 .. c_max_passes loop
        v_locked_before := v_locked;
        v_locked := mdm._lock_and_stop_tenant(p_tenant_id, p_reason);
        -- A pass misses a job with a lower ID that commits late, and that job could leave successors. So the last pass
        -- must find nothing new.
        continue when v_locked > v_locked_before and i < c_max_passes;
        begin
          select to_jsonb(p) into v_counts from mdm.purge_tenant(p_tenant_id, p_reason) p;
          exit;
        exception
          when sqlstate 'MJ004' then  -- another job was committed and claimed in between
            if i = c_max_passes then
              raise;
            end if;
        end;
      end loop;
    exception
      when deadlock_detected then
        v_deadlocks := v_deadlocks + 1;
        if v_deadlocks > mdm._most_purge_deadlocks() then
          raise;
        end if;
        perform pg_sleep(0.1);  -- lets the other transaction take the lock that it waits for
    end;
  end loop;
  return v_counts;
end
$$;

comment on function mdm.cancel_and_purge_tenant(uuid, text) is
  'Cancels a tenant''s jobs, erases what purge_tenant erases, and returns its counts as an object. Running jobs are '
  'cancelled and audited as by stop_job; the others are erased before they can start. No on_death job runs. Errors: '
  'MJ005 missing tenant or reason; MJ007 as for purge_tenant.';
