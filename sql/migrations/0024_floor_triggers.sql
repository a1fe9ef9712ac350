-- The triggers that keep a floor from hiding a job, and the index of parked jobs.
call pg_temp.migrate('0024_floor_triggers', $migration$
call pg_temp.lock_table('mdm.aa_job', 'share row exclusive');

-- The predicate leaves out the status, so the planner cannot take ix_aa_job_claim for it.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_parked on mdm.aa_job (job_kind, priority, due_at)
  where available_at = 'infinity' and completed_at is null;

comment on index mdm.ix_aa_job_parked is 'Finds the parked jobs of a kind, by due time.';

-- The body comes with the other functions. No floor exists until then.
create function mdm.lower_floors() returns trigger language plpgsql as $$ begin return null; end $$;
revoke all on function mdm.lower_floors() from public;

-- The conditions are evaluated with the privileges of whoever writes a job.
grant select on sequence mdm.aa_job_mark, mdm.aa_job_mark_id to public;

-- Each statement parses the conditions of the triggers whose columns it sets, so there are several short ones.
create trigger floor_inserted after insert on mdm.aa_job
  for each row
  when (least(new.available_at, new.due_at, new.claimed_at)
      < pg_catalog.to_timestamp(pg_catalog.pg_sequence_last_value('mdm.aa_job_mark') / float8 '1000')
    or (new.lock_key is not null and new.id < pg_catalog.pg_sequence_last_value('mdm.aa_job_mark_id')))
  execute function mdm.lower_floors();
create trigger floor_moved after update of priority, available_at, due_at, claimed_at, limited_by on mdm.aa_job
  for each row
  when (coalesce(new.claimed_at, least(new.available_at, new.due_at))
    < pg_catalog.to_timestamp(pg_catalog.pg_sequence_last_value('mdm.aa_job_mark') / float8 '1000'))
  execute function mdm.lower_floors();
create trigger floor_revived after update of completed_at on mdm.aa_job
  for each row
  when (old.completed_at is not null)
  execute function mdm.lower_floors();
create trigger floor_renamed after update of tenant_id, job_kind, lock_key on mdm.aa_job
  for each row
  when ((old.tenant_id, old.job_kind, old.lock_key) is distinct from (new.tenant_id, new.job_kind, new.lock_key))
  execute function mdm.lower_floors();

-- Also with session_replication_role = replica, which loaders and logical replication set.
alter table mdm.aa_job
  enable always trigger floor_inserted,
  enable always trigger floor_moved,
  enable always trigger floor_revived,
  enable always trigger floor_renamed;

comment on trigger floor_inserted on mdm.aa_job is 'Lowers the floors for a new job with a past time.';
comment on trigger floor_moved on mdm.aa_job is 'Lowers the floors for a job that returns to a past time.';
comment on trigger floor_revived on mdm.aa_job is 'Lowers the floors for a job that had ended.';
comment on trigger floor_renamed on mdm.aa_job is 'Lowers the floors of a job''s new tenant, kind or lock key.';
$migration$);
