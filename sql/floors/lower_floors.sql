-- The triggers on aa_job call this only for a job that may be below a floor, which an ordinary enqueue, claim or
-- completion never writes. It is a trigger so that a direct update cannot hide a job. Writes aa_job_floor_note.
create or replace function mdm.lower_floors()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_keeps_place constant boolean := old.status = 'pending' and new.status = 'pending'
    and old.priority = new.priority
    and old.job_kind = new.job_kind
    and old.tenant_id is not distinct from new.tenant_id
    and old.lock_key is not distinct from new.lock_key
    and coalesce(old.due_at, old.available_at) = coalesce(new.due_at, new.available_at);
begin
  if new.status in ('done', 'failed')
    or (c_keeps_place and new.available_at = mdm._parked() and old.available_at = new.due_at)
  then
    return null;
  end if;
  perform mdm._note_job(new, p_is_new_to_key => c_keeps_place is not true);
  return null;
end
$$;

comment on function mdm.lower_floors() is
  'Trigger function of aa_job: keeps the floors, at which scans start, from hiding a job that has a past time.';
