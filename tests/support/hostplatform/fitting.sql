-- Changes the platform of schema.sql and rows.sql, so that it has nothing to rename: it has no job table any more, and
-- its outbox is like ours. Its email log still names the jobs that it once had.
set search_path = mdm;

drop table aa_job cascade;
drop type job_status;
alter table aa_email_log alter job_id type numeric;
insert into aa_email_log (tenant_id, job_id, recipient, status, sent_at)
select md5('Nord')::uuid, n, 'ada@example.org', 'sent', now() from generate_series(8, 2000) n;

delete from aa_outbox_event;
alter table aa_outbox_event drop status, drop id, add id bigint generated always as identity primary key,
  add planned_at timestamptz, add dispatched_at timestamptz;
