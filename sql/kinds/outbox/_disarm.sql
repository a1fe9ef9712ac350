-- Switches off every webhook endpoint, because a copy's endpoints are production's.
-- mdm.clear_jobs finds this procedure by its name, and calls it only in a copy.
create or replace procedure mdm._disarm_webhooks()
language plpgsql
as $$
begin
  perform mdm.require_visible_rows(p_update => '{aa_webhook_endpoint}');
  update mdm.aa_webhook_endpoint w set enabled = false where w.enabled;
end
$$;
