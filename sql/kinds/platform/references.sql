-- Like sql/platform/references.sql, for the stand-ins of the built-in kinds.
do $$
begin
  perform pg_temp.need('mdm_platform', '{
    "aa_tenant": {"references": []},
    "aa_import": {"references": []},
    "aa_outbox_event": {"references": []},
    "aa_webhook_endpoint": {"references": []},
    "ddm_entity_type": {"references": []},
    "ddm_entity": {"references": []}}');
end
$$;
