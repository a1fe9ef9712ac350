-- Runners that lack connections, and runners that died together with the server.
call pg_temp.migrate('0026_runner_health', $migration$
-- refused_since is no column of aa_job_runner: a function returns its row type, so adding one fails calls in flight.
create table mdm.aa_job_known_runner (
  runner_id text primary key,
  tenant_ids uuid[],
  refused_since timestamptz);

comment on table mdm.aa_job_known_runner is
  'Runners that registered and have not signed off. Unlike aa_job_runner, it survives a crash or failover.';
comment on column mdm.aa_job_known_runner.runner_id is 'The process.';
comment on column mdm.aa_job_known_runner.tenant_ids is 'Tenants it is restricted to, NULL = all.';
comment on column mdm.aa_job_known_runner.refused_since is 'Since when the server refuses it further connections.';
$migration$);
