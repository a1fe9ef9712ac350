-- The trigger function that keeps floors from hiding a job: it writes notes (_notes.sql) for the job's new position.
-- The triggers' WHEN conditions call it only for a job that may be below a floor, which an ordinary enqueue, claim or
-- completion never writes. It is a trigger so that even a direct UPDATE cannot hide a job. Writes aa_job_floor_note.
create or replace function mdm.lower_floors()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  -- True if a pending job keeps its lines, priority and due time, as when it is parked or woken. Never on INSERT.
  c_keeps_place constant boolean := old.status = 'pending' and new.status = 'pending'
    and old.priority = new.priority
    and old.job_kind = new.job_kind
    and old.tenant_id is not distinct from new.tenant_id
    and old.lock_key is not distinct from new.lock_key
    and coalesce(old.due_at, old.available_at) = coalesce(new.due_at, new.available_at);
begin
  -- No note is needed for a job whose status is done or failed, which no floor covers. Nor for a job that is being
  -- parked, because the floor of parked jobs includes all times of the ready ones.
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
