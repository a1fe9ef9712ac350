-- The writes that every platform's application makes, after its own inserts. The searchable attribute is name or city.
update ddm_entity set attributes = attributes || '{"name": "Neu-Ulm", "city": "Neu-Ulm"}'
where id = md5('entity')::uuid;
update ddm_entity set attributes = attributes || '{"weight": 1.0}' where id = md5('entity')::uuid;
update ddm_entity set attributes = attributes || '{"weight": 1.00}' where id = md5('entity')::uuid;
-- An ORM saves an unchanged row.
update ddm_entity set attributes = attributes, search_vector = search_vector where id = md5('entity')::uuid;
-- This text is too long for a B-tree index, even when it is compressed.
update ddm_entity set attributes = attributes || jsonb_build_object('name', t, 'city', t)
from (select string_agg(md5(n::text), ' ') from generate_series(1, 200) n) long (t)
where id = md5('entity')::uuid;
update ddm_entity set attributes = attributes || '{"name": "all", "city": "all"}';
update ddm_attachment set size_bytes = 5 where id = md5('file')::uuid;
update ddm_attachment set virus_scan_status = 'clean' where id = md5('file')::uuid;
update aa_email_log set status = 'bounced' where subject = 'new';
update aa_email_log set status = 'opened' where subject = 'new';
-- These are refused.
update ddm_entity set attributes = null;
update ddm_attachment set virus_scan_status = 'unheard of';
