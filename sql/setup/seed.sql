-- Registers the engine's own kind, and the table that can have a retention. Existing rows keep the operators' settings;
-- only the kind's function is updated.
insert into mdm.aa_job_kind as k (
  job_kind, description, base_delay, max_delay, max_attempts, priority, stale_ttl, retention_done, audit_level,
  step_function)
values
  ('cleanup_jobs', 'Run recovery, retention and cleanup functions', '30 s', '5 min', 3, 10, '10 min', '24 h',
    'exceptions', 'mdm._cleanup_job_step')
on conflict (job_kind) do update
set step_function = excluded.step_function
where k.step_function is distinct from excluded.step_function;

insert into mdm.aa_job_retention (table_name, purge_function)
values ('aa_audit_log', '_purge_audit_log')
on conflict (table_name) do nothing;
