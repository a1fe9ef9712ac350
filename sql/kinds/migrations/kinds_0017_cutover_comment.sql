-- The comment named a function that no longer exists.
call pg_temp.migrate('kinds_0017_cutover_comment', $migration$

comment on table mdm.aa_webhook_id_cutover is
  'One row, written by the first mdm.claim_webhooks. It keeps webhook ids stable across upgrades.';

$migration$);
