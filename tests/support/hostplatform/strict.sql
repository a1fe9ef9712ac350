-- Changes the platform of schema.sql and rows.sql, so that it is as hard to switch as the guide allows for: uuid job
-- IDs, a kind and import tables of its own, another name for the entity's key, and forced policies.
set search_path = mdm;

alter table aa_email_log drop constraint aa_email_log_job_id_fkey;
alter table aa_job alter id drop identity;
alter table aa_job alter id type uuid using md5(id::text)::uuid, alter id set default gen_random_uuid();
delete from aa_email_log where subject = 'was deleted';
alter table aa_email_log alter job_id type uuid using md5(job_id::text)::uuid, add foreign key (job_id) references aa_job;
create view v_job_dlq with (security_invoker) as select id, job_kind, last_error from aa_job where status = 'dlq';

drop table aa_import_row;
alter table aa_import rename to aa_import_job;
create table aa_import_row (
  import_job_id uuid not null references aa_import_job, raw_data jsonb not null, entity_id uuid references ddm_entity);

alter table ddm_entity rename entity_key to code;

alter table aa_webhook_endpoint rename url to target_url;
alter table aa_webhook_endpoint rename enabled to is_active;
alter table aa_webhook_endpoint rename to webhook_subscription;

insert into aa_job (tenant_id, job_kind, payload) values (md5('Nord')::uuid, 'export', '{"format": "csv"}');
insert into ddm_attachment (tenant_id, storage_key, size_bytes) values (md5('Süd')::uuid, 'good', 4);
insert into aa_job (tenant_id, job_kind) values (md5('Süd')::uuid, 'virus_scan');

alter table aa_job force row level security;
alter table aa_outbox_event force row level security;
alter table aa_email_log force row level security;
alter table ddm_attachment force row level security;
