-- What the platform holds on the day when it stops its own workers.
set search_path = mdm;

insert into aa_tenant (id, name) values (md5('Nord')::uuid, 'Nord'), (md5('Süd')::uuid, 'Süd');
insert into aa_principal (id, name, kind) values (md5('clerk')::uuid, 'clerk', 'user');
insert into aa_principal_tenant values (md5('clerk')::uuid, md5('Süd')::uuid);
insert into aa_permission (action, scope, effect) values ('manage_metadata', 'global', 'allow');
insert into audit_trail (action, tenant_id, object_type) values ('insert', md5('Nord')::uuid, 'entity');
insert into audit_trail (action, tenant_id, object_type, object_id)
select 'job_done', md5('Nord')::uuid, 'job', n from generate_series(1, 7) n;
insert into blocked_recipient values (md5('Nord')::uuid, 'Blocked@example.org', null), (null, 'ada@example.org', now());

insert into ddm_entity_type (id, type_key) values (md5('city')::uuid, 'city');
insert into ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable)
values (md5('city')::uuid, 'name', 'string', true), (md5('city')::uuid, 'population', 'integer', false),
  (md5('city')::uuid, 'area', 'decimal', false);
insert into ddm_entity (tenant_id, entity_type_id, entity_key, attributes, search_vector)
values (md5('Nord')::uuid, md5('city')::uuid, 'ber', '{"name": "Häuser von Berlin"}',
  to_tsvector('german', 'Häuser von Berlin'));

insert into aa_outbox_event (tenant_id, event_type, status)
select md5('Nord')::uuid, 'was ' || s, s from unnest(enum_range(null::outbox_status)) s;

insert into aa_job (tenant_id, job_kind, status, payload, attempts, idempotency_key, last_error)
select md5('Nord')::uuid, 'email_send', s,
  jsonb_build_object('to', array['ada@example.org'], 'subject', 'was ' || s, 'text', 'Hallo'), 1,
  case when s in ('failed', 'pending') then 'welcome' when s <> 'running' then s::text end,
  case s when 'dlq' then 'mailbox full' end
from unnest('{done, dlq, failed, running, pending}'::job_status[]) s;
insert into aa_job (tenant_id, job_kind, payload) values (md5('Süd')::uuid, 'reindex', '{"entity_type": "city"}');
insert into aa_email_log (tenant_id, job_id, recipient, subject, status, sent_at)
values (md5('Nord')::uuid, 1, 'ada@example.org', 'was done', 'sent', now());
-- The newest job has been deleted, and its mail is still in the log.
alter table aa_email_log drop constraint aa_email_log_job_id_fkey;
insert into aa_email_log (tenant_id, job_id, recipient, subject, status, sent_at)
values (md5('Nord')::uuid, 7, 'ada@example.org', 'was deleted', 'sent', now());
alter table aa_email_log add foreign key (job_id) references aa_job not valid;
