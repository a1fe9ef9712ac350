-- What the application of schema.sql inserts. common.sql goes on with these rows.
insert into ddm_entity_type (id, type_key) values (md5('river')::uuid, 'river');
insert into ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable)
values (md5('river')::uuid, 'length', 'integer', true);
insert into ddm_entity (id, tenant_id, entity_type_id, entity_key, attributes)
values (md5('entity')::uuid, md5('Nord')::uuid, md5('city')::uuid, 'ulm', '{"name": "Ulm"}');
insert into ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
values (md5('Nord')::uuid, md5('city')::uuid, 'ulm', '{"name": "Ulm again"}')
on conflict (tenant_id, entity_type_id, entity_key) do update set attributes = excluded.attributes;
update ddm_entity set entity_key = 'ULM', status = 'archived' where entity_key = 'ulm';
update ddm_entity set search_vector = to_tsvector('german', 'Häuser') where id = md5('entity')::uuid;
insert into audit_trail (action, tenant_id, object_type) values ('update', md5('Nord')::uuid, 'entity');
insert into ddm_attachment (id, tenant_id, storage_key, size_bytes)
values (md5('file')::uuid, md5('Nord')::uuid, 'map', 4);
insert into aa_outbox_event (tenant_id, event_type) values (md5('Nord')::uuid, 'custom');
insert into aa_webhook_endpoint (tenant_id, url, secret)
values (md5('Nord')::uuid, 'https://example.org', 'whsec_cw==');
insert into aa_import (id, tenant_id, entity_type_id, status)
values (md5('upload')::uuid, md5('Nord')::uuid, md5('city')::uuid, 'uploading');
insert into aa_import_row (import_id, row_no, entity_key, attributes) values (md5('upload')::uuid, 1, 'kie', '{}');
update aa_import set status = 'done', completed_at = now();
insert into aa_email_log (tenant_id, recipient, subject, status)
values (md5('Nord')::uuid, 'a@example.org', 'new', 'sent');
insert into blocked_recipient values (md5('Nord')::uuid, 'b@example.org');
