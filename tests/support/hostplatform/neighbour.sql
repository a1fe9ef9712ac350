-- Gives the tenant Süd one of everything, after the adoption. Whatever Nord must not learn contains "classified".
-- The objects' IDs are the md5 of "Süd's" and their names.
do $$
declare
  c_tenant constant uuid := md5('Süd');
  c_type constant uuid := md5('Süd''s type');
  c_payload constant jsonb := '{"note": "classified"}';
  c_job constant jsonb := jsonb_build_object('job_kind', 'export', 'tenant_id', c_tenant, 'payload', c_payload);
  v_job mdm.aa_job;
  v_state text;
begin
  perform mdm.register_job_kind('export');
  foreach v_state in array '{done, dead, retrying, waiting, cooling, running}'::text[] loop
    perform mdm.enqueue_job('export', c_payload, c_tenant, v_state, p_lock_key => v_state,
      p_context => '{"note": "classified"}');
    select * into strict v_job from mdm.claim_job('neighbour', '{export}');
    perform mdm.save_step(v_job.id, v_job.lease_no, 'result', '"classified"');
    case v_state
      when 'done' then perform mdm.finish_job(v_job.id, v_job.lease_no);
      when 'dead' then perform mdm.fail_job(v_job.id, v_job.lease_no, 'classified', false);
      when 'retrying' then perform mdm.fail_job(v_job.id, v_job.lease_no, 'classified', true, '1 day');
      when 'waiting' then perform mdm.wait_for_jobs(v_job.id, v_job.lease_no, 'classified', '[{"signal": "awaited"}]');
      when 'cooling' then perform mdm.start_lock_key_cool_down(v_job.id, v_job.lease_no, '1 hour', 'classified');
      else null;
    end case;
  end loop;
  perform mdm.enqueue_job('export', c_payload, c_tenant, 'pending', p_available_at => now() + interval '1 day');
  perform mdm.enqueue_batch(jsonb_build_array(c_job), c_job);
  perform mdm.send_email(c_tenant, '{classified@example.org}', 'classified', 'classified', p_idempotency_key => 'pending',
    p_available_at => now() + interval '1 day');
  perform mdm.send_email(c_tenant, '{ada@example.org}', 'classified', 'classified');
  insert into mdm.blocked_recipient (tenant_id, email) values (c_tenant, 'ada@example.org');
  perform mdm.set_schedule('nightly', '0 3 * * *', 'export', c_payload, c_tenant);
  perform mdm.set_app_schedule('weekly', '0 3 * * 1', c_job);
  perform set_config('mdm.signal_decimals', '{"classified": ""}', true);
  perform mdm.send_signal('sent', '"classified"', c_tenant);
  perform mdm.put_value('value', 'classified', '1 day', false, c_tenant);
  perform mdm.add_value_part('parts', 'classified', 'classified', 1, '1 day', c_tenant);
  perform mdm.set_tenant_limit(c_tenant, 'export', '{"max_running": 7}');
  perform mdm.set_tenant_limit(c_tenant, 'outbox_dispatch', '{"max_running": 0}');

  insert into mdm.ddm_entity_type (id, type_key, tenant_id) values (c_type, 'vault', c_tenant);
  insert into mdm.ddm_entity_type (type_key, tenant_id) values ('classified', c_tenant);
  insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable, reference_type_id)
  values (c_type, 'classified', 'integer', true, null), (c_type, 'classified_parent', 'reference', false, c_type);
  insert into mdm.aa_import (id, tenant_id, entity_type_id, file_name, status)
  select md5('Süd''s ' || n)::uuid, c_tenant, c_type, 'classified', 'uploading' from unnest('{upload, import}'::text[]) n;
  insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
  select md5('Süd''s ' || n)::uuid, 1, 'classified', '{"classified": "classified"}'
  from unnest('{upload, import}'::text[]) n;
  perform mdm.submit_import(md5('Süd''s import')::uuid);

  insert into mdm.aa_webhook_endpoint (id, tenant_id, url, secret, enabled)
  select md5('Süd''s endpoint')::uuid, c_tenant, url || '/classified', secret, false from mdm.aa_webhook_endpoint;
  with event as (
    insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, planned_at, dispatched_at)
    values (c_tenant, 'classified', 'entity', now(), now())
    returning id)
  insert into mdm.aa_webhook_delivery (event_id, endpoint_id, status, completed_at, last_error)
  select id, md5('Süd''s endpoint')::uuid, 'dlq', now(), 'classified' from event;
end
$$;
