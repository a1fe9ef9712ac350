-- Tells an endpoint that a 410 disabled from one that an operator switched off. The platform may own
-- aa_webhook_endpoint, so this adds no column and no foreign key to it.
call pg_temp.migrate('kinds_0005_webhook_gone', $migration$

create table mdm.aa_webhook_gone (
  endpoint_id uuid primary key
);

comment on table mdm.aa_webhook_gone is 'Endpoints that a 410 response disabled. Their events are kept for them.';
comment on column mdm.aa_webhook_gone.endpoint_id is 'The row of mdm.aa_webhook_endpoint.';

$migration$);
