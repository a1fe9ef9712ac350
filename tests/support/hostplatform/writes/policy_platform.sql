-- What the application of policy_platform.sql inserts. common.sql goes on with these rows.
insert into aa_principal (tenant_id, principal_type, subject, display_name)
values (current_tenant(), 'user', 'ada', 'Ada');
update aa_tenant set metadata = '{"plan": "basic"}';
insert into ddm_entity_type (id, tenant_id, key, name) values (md5('river')::uuid, current_tenant(), 'river', 'River');
insert into ddm_entity_type_attribute (tenant_id, entity_type_id, key, label, data_type, searchable)
values (current_tenant(), md5('river')::uuid, 'length', 'Length', 'integer', true);
insert into ddm_entity (id, tenant_id, entity_type_id, code, name, attributes)
values (md5('entity')::uuid, current_tenant(), 'aaaaaaaa-2222-0000-0000-000000000001', 'ulm', 'Ulm', '{"city": "Ulm"}');
insert into ddm_entity (tenant_id, entity_type_id, code, name)
values (current_tenant(), 'aaaaaaaa-2222-0000-0000-000000000001', 'ulm', 'Ulm again')
on conflict (tenant_id, entity_type_id, code) where deleted_at is null do update set name = excluded.name;
update ddm_entity set code = 'ULM', status = 'active' where code = 'ulm';
insert into ddm_attachment (id, tenant_id, entity_id, file_name, content_type, storage_key)
values (md5('file')::uuid, current_tenant(), md5('entity')::uuid, 'map.pdf', 'application/pdf', 'ulm/map');
insert into aa_outbox_event (tenant_id, event_type, aggregate_type, aggregate_id, payload)
values (current_tenant(), 'custom', 'entity', md5('entity')::uuid, '{}');
insert into aa_webhook_subscription (tenant_id, name, target_url, secret)
values (current_tenant(), 'ERP', 'https://example.org', 's');
insert into aa_import (id, tenant_id, entity_type_id, file_name)
values (md5('upload')::uuid, current_tenant(), md5('river')::uuid, 'more.csv');
insert into aa_import_row (tenant_id, import_id, row_number, raw_data)
values (current_tenant(), md5('upload')::uuid, 1, '{}');
update aa_import set status = 'validating', total_rows = 1 where id = md5('upload')::uuid;
update aa_import set status = 'completed', committed_rows = 1, finished_at = now() where id = md5('upload')::uuid;
delete from aa_import where id = md5('upload')::uuid;
insert into aa_email_log (tenant_id, recipient, subject, status)
values (current_tenant(), 'a@example.org', 'new', 'sent');
insert into aa_email_suppression (tenant_id, email, reason) values (current_tenant(), 'b@example.org', 'bounce');
delete from aa_email_suppression where email = 'b@example.org';
update ddm_entity set deleted_at = now() where code = 'S-1';
