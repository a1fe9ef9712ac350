-- A client that polls a job must not wait for its own commit. The only uncommitted rows that it sees are its own.
create or replace function mdm.is_job_uncommitted(p_job_id bigint)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_own constant xid8 := pg_current_xact_id_if_assigned();
  v_later int;
begin
  perform mdm.require_isolation();
  -- A savepoint has a later ID than its transaction.
  select age(c_own::xid) - age(j.xmin) into v_later from mdm.aa_job j where j.id = p_job_id;
  if v_later is null or v_later < 0 then
    return false;
  end if;
  return pg_xact_status((c_own::text::bigint + v_later)::text::xid8) is not distinct from 'in progress';
exception
  when invalid_parameter_value then -- the ID of a frozen row can seem to be in the future
    return false;
end
$$;

comment on function mdm.is_job_uncommitted(bigint) is
  'Returns whether the caller''s open transaction has enqueued or changed this job, so that no worker can take it '
  'before the commit. Check it before you poll get_job.';
