-- Webhook ids now include the time of their event. Events that were already being delivered keep the short form.
call pg_temp.migrate('kinds_0002_webhook_ids', $migration$

create table mdm.aa_webhook_id_cutover (
  cutover_at timestamptz primary key default clock_timestamp()
);

comment on table mdm.aa_webhook_id_cutover is 'One row, written by the first mdm.claim_deliveries. It keeps webhook ids stable across upgrades.';
comment on column mdm.aa_webhook_id_cutover.cutover_at is 'Events planned before this time have the id evt_<number>, without a time.';

$migration$);
