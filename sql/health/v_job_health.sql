-- The health checks, in the few columns that fit a terminal.
create or replace view mdm.v_job_health with (security_barrier = true) as
select c.subject, c.item, c.value, c.warning
from mdm.v_job_checks c;

comment on view mdm.v_job_health is 'Health checks of the queue, the most serious warnings first.';
comment on column mdm.v_job_health.subject is
  'A job kind, or (runners), (upkeep), (schedules), (invariants), (tenants), (server).';
comment on column mdm.v_job_health.item is 'Name of the check.';
comment on column mdm.v_job_health.value is 'Current value. Counts of jobs stop at 1,000.';
comment on column mdm.v_job_health.warning is 'The problem and its remedy, or NULL if the check passed.';
