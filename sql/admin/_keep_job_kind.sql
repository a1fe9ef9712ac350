-- Jobs without their kind would never be claimed, recovered or purged. aa_job has no foreign key to prevent that.
create or replace function mdm._keep_job_kind()
returns trigger
language plpgsql
set search_path = pg_catalog, pg_temp
set lock_timeout = '2s'
as $$
begin
  perform mdm._refuse_bound_login();
  if current_setting('transaction_isolation') <> 'read committed' then
    perform mdm._raise('MJ007', 'deleting or renaming a job kind needs READ COMMITTED',
      'An older snapshot could miss new jobs.', 'Run: begin isolation level read committed;');
  end if;
  -- Every enqueue reads this table, so this waits for jobs that are not committed yet.
  lock table mdm.aa_job_kind;
  if exists (select from mdm.aa_job j where j.job_kind = old.job_kind)
    or exists (select from mdm.aa_job_schedule s where s.job_kind = old.job_kind)
  then
    perform mdm._raise('MJ007', format('job kind %s can be neither deleted nor renamed', old.job_kind),
      'It still has jobs or schedules.',
      format('Disable it: select mdm.set_job_kind(%L, ''{"enabled": false}'');', old.job_kind));
  end if;
  return case tg_op when 'DELETE' then old else new end;
end
$$;

comment on function mdm._keep_job_kind() is
  'Trigger function of aa_job_kind: raises MJ007 when a kind with jobs or schedules is deleted or renamed. Private.';
