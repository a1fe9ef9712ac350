-- What the application of young.sql inserts. common.sql goes on with these rows.
insert into aa_principal values (md5('ada')::uuid, 'user', 'ada', 'Ada');
insert into ddm_entity_type (id, tenant_id, slug, title)
values (md5('river')::uuid, md5('Nord')::uuid, 'river', 'River');
insert into ddm_entity_type_attribute (entity_type_id, slug, title, data_type, searchable)
values (md5('river')::uuid, 'length', 'Length', 'integer', true);
insert into ddm_entity (id, tenant_id, entity_type_id, number, title, attributes, author_id)
values (md5('entity')::uuid, md5('Nord')::uuid, md5('city')::uuid, 'ulm', 'Ulm', '{"name": "Ulm"}', md5('ada')::uuid);
insert into ddm_entity (tenant_id, entity_type_id, number, title, author_id)
values (md5('Nord')::uuid, md5('city')::uuid, 'ulm', 'Ulm again', md5('ada')::uuid)
on conflict (tenant_id, entity_type_id, number) where deleted_at is null do update set title = excluded.title;
update ddm_entity set number = 'ULM' where number = 'ulm';
insert into aa_audit_log (tenant_id, action, actor_id, resource, resource_id)
values (md5('Nord')::uuid, 'update', md5('ada')::uuid, 'entity', md5('entity')::uuid);
insert into ddm_attachment (id, entity_id, file_name, object_key)
values (md5('file')::uuid, md5('entity')::uuid, 'map.pdf', 'ulm/map');
insert into aa_outbox_event (tenant_id, topic) values (md5('Nord')::uuid, 'custom');
insert into aa_consumer (tenant_id, callback_url, signing_secret)
values (md5('Nord')::uuid, 'https://example.org', 's');
insert into aa_upload (id, tenant_id, entity_type_id, file_name, uploaded_by)
values (md5('upload')::uuid, md5('Nord')::uuid, md5('city')::uuid, 'more.csv', md5('ada')::uuid);
insert into aa_import_row (tenant_id, upload_id, line, number, cells, status)
values (md5('Nord')::uuid, md5('upload')::uuid, 1, 'kie', '{}', 'staged');
update aa_import_row set status = 'invalid';
update aa_upload set status = 'finished';
insert into aa_email_log (tenant_id, to_address, subject, status)
values (md5('Nord')::uuid, 'a@example.org', 'new', 'sent');
insert into aa_email_suppression values (md5('Nord')::uuid, 'b@example.org', 'bounce');
update ddm_entity set deleted_at = now() where number = 'ber';
