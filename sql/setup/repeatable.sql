-- The functions, views and grants of the engine, in order. Every upgrade loads them again, in one transaction.

-- [privileges on the platform's tables]
\ir act_as/installer.sql
\ir ../platform/needs.sql

-- [functions: private ones first, because a function in plain SQL is checked when it is created]
\ir act_as/owner.sql
\ir lock_views.sql
\ir compat/changed_results.sql

-- [base]
\ir ../base/_special_values.sql
\ir ../base/_errors.sql
\ir ../base/cut_bytes.sql
\ir ../base/_arrays.sql
\ir ../base/_times.sql
\ir ../base/_ownership.sql
\ir ../base/force_row_security.sql
\ir ../base/isolate_tenants.sql
\ir ../base/bound_tenants.sql
\ir ../base/find_tenant.sql
\ir ../base/_audit.sql
\ir ../base/write_audit.sql
\ir ../base/lock_holders.sql
\ir ../base/_runners.sql
\ir ../base/_lookups.sql
\ir ../base/_try_lock_maintenance.sql
\ir ../base/note_upkeep.sql

-- [limits]
\ir ../limits/_names.sql
\ir ../limits/_strict_order.sql
\ir ../limits/_state.sql
\ir ../limits/_buckets.sql
\ir ../limits/_holds.sql
\ir ../limits/_parking.sql
\ir ../limits/_tokens.sql
\ir ../limits/_admission.sql
\ir ../limits/_sweep.sql
\ir ../limits/_diagnostics.sql

-- [enqueue]
\ir ../enqueue/_idempotency.sql
\ir ../enqueue/_validation.sql
\ir ../enqueue/_callbacks.sql
\ir ../enqueue/enqueue_job.sql
\ir ../enqueue/enqueue_jobs.sql
\ir ../enqueue/enqueue_batch.sql
\ir ../enqueue/close_batches.sql

-- [claim]
\ir ../claim/_worker_lock.sql
\ir ../claim/_lanes.sql
\ir ../claim/_locking.sql
\ir ../claim/_batch.sql
\ir ../claim/_rate_report.sql
\ir ../claim/claim_job.sql

-- [execution]
\ir ../execution/_leases.sql
\ir ../execution/_release.sql
\ir ../execution/_recovery.sql
\ir ../execution/_steps.sql
\ir ../execution/_redaction.sql
\ir ../execution/_failures.sql
\ir ../execution/lease_state.sql
\ir ../execution/backoff.sql
\ir ../execution/check_lease.sql
\ir ../execution/get_payload.sql
\ir ../execution/extend_jobs.sql
\ir ../execution/finish_job.sql
\ir ../execution/finish_jobs.sql
\ir ../execution/finish_jobs_atomically.sql
\ir ../execution/end_job_writes.sql
\ir ../execution/fail_job.sql
\ir ../execution/fail_jobs.sql
\ir ../execution/release_job.sql
\ir ../execution/release_jobs.sql
\ir ../execution/release_claims.sql
\ir ../execution/recover_stale_jobs.sql
\ir ../execution/recover_runner.sql
\ir ../execution/get_step.sql
\ir ../execution/save_step.sql
\ir ../execution/save_steps.sql
\ir ../execution/announce_runner.sql
\ir ../execution/sync_holds.sql
\ir ../execution/job_kind_settings.sql
\ir ../execution/rate_limits.sql
\ir ../execution/check_tenants.sql

-- [values]
\ir ../values/_values.sql
\ir ../values/put_value.sql
\ir ../values/add_value_part.sql
\ir ../values/get_values.sql
\ir ../values/get_value_parts.sql
\ir ../values/delete_values.sql

-- [schedules]
\ir ../schedules/_timing.sql
\ir ../schedules/_schedules.sql
\ir ../schedules/next_time.sql
\ir ../schedules/set_schedule.sql
\ir ../schedules/alter_schedule.sql
\ir ../schedules/pause_schedule.sql
\ir ../schedules/resume_schedule.sql
\ir ../schedules/drop_schedule.sql
\ir ../schedules/run_schedule.sql
\ir ../schedules/run_schedules.sql
\ir ../schedules/v_job_schedule.sql

-- [admin]
\ir ../admin/_filters.sql
\ir ../admin/_kinds.sql
\ir ../admin/_deletion.sql
\ir ../admin/_actions.sql
\ir ../admin/_declarations.sql
\ir ../admin/find_jobs.sql
\ir ../admin/replay_job.sql
\ir ../admin/replay_jobs.sql
\ir ../admin/discard_job.sql
\ir ../admin/discard_jobs.sql
\ir ../admin/stop_job.sql
\ir ../admin/aa_job_kind_stays.sql
\ir ../admin/stop_jobs.sql
\ir ../admin/set_job_kind.sql
\ir ../admin/register_job_kind.sql
\ir ../admin/pause_kind.sql
\ir ../admin/resume_kind.sql
\ir ../admin/set_default_rate_limits.sql
\ir ../admin/set_tenant_limit.sql
\ir ../admin/run_job_now.sql
\ir ../admin/retry_jobs.sql
\ir ../admin/purge_tenant.sql
\ir ../admin/set_retention.sql
\ir ../admin/declare_job_kind.sql
\ir ../admin/cancel_job.sql

-- [monitoring]
\ir ../monitoring/_batches.sql
\ir ../monitoring/_explain.sql
\ir ../monitoring/_rates.sql
\ir ../monitoring/job_rates.sql
\ir ../monitoring/_backlog.sql
\ir ../monitoring/_search.sql
\ir ../monitoring/_statistics.sql
\ir ../monitoring/_warnings.sql
\ir ../monitoring/job_warnings.sql
\ir ../monitoring/oldest_transaction.sql
\ir ../monitoring/is_bound_login.sql
\ir ../monitoring/get_django_task.sql
\ir ../monitoring/get_job.sql
\ir ../monitoring/count_jobs.sql
\ir ../monitoring/count_runners.sql
\ir ../monitoring/find_entries.sql
\ir ../monitoring/find_holders.sql
\ir ../monitoring/oldest_due.sql
\ir ../monitoring/explain_job.sql
\ir ../monitoring/job_metrics.sql
\ir ../monitoring/list_jobs.sql
\ir ../monitoring/show_job.sql
\ir ../monitoring/group_dead_jobs.sql
\ir ../monitoring/job_overview.sql
\ir ../monitoring/job_minutes.sql
\ir ../monitoring/first_job_at.sql
\ir ../monitoring/job_backlog.sql
\ir ../monitoring/job_batch.sql
\ir ../monitoring/job_timeline.sql
\ir ../monitoring/search_jobs.sql
\ir ../monitoring/job_stats.sql
\ir ../monitoring/job_runners.sql
\ir ../monitoring/job_tenants.sql
\ir ../monitoring/table_retention.sql
\ir ../monitoring/v_job_dlq.sql
\ir ../monitoring/v_job_counts.sql
\ir ../monitoring/v_job_running.sql
\ir ../monitoring/v_job_stale.sql
\ir ../monitoring/v_job_history.sql
\ir ../monitoring/v_job_audit.sql
\ir ../monitoring/v_job_kind.sql
\ir ../monitoring/v_job_health.sql

-- [maintenance]
\ir ../maintenance/_invariants.sql
\ir ../maintenance/_cron.sql
\ir ../maintenance/_retention.sql
\ir ../maintenance/_table_retention.sql
\ir ../maintenance/check_job_invariants.sql
\ir ../maintenance/watch_invariants.sql
\ir ../maintenance/purge_jobs.sql
\ir ../maintenance/cleanup_step.sql
\ir ../maintenance/cleanup_jobs.sql
\ir ../maintenance/_cleanup_job_step.sql
\ir ../maintenance/run_sql_job_step.sql
\ir ../maintenance/sql_job_kinds.sql
\ir ../maintenance/run_sql_jobs.sql
\ir ../maintenance/schedule_cleanup.sql
\ir ../maintenance/unschedule_cleanup.sql
\ir ../maintenance/job_schema_version.sql
\ir revision.sql
\ir ../maintenance/job_schema_revision.sql

-- [last, because replacing these views blocks every claim until the commit]
\ir act_as/platform.sql
\ir ../base/_all_jobs.sql
\ir act_as/owner.sql

-- [old functions]
\ir compat/overloads.sql

-- [kinds, grants]
\ir seed.sql
\ir grants.sql
\ir compat/forwarders.sql
\ir act_as/installer.sql
