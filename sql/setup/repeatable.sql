-- The functions, views and grants of the engine, in order. Every upgrade loads them again, in one transaction.

-- [privileges on the platform's tables]
\ir as_installer.sql
\ir ../platform/needs.sql

-- [functions: private ones first, since a function in plain SQL is checked when it is made]
\ir as_owner.sql
\ir lock_views.sql
\ir changed_results.sql

-- [errors]
\ir ../errors/_raise.sql
\ir ../errors/_blank_error.sql
\ir ../errors/cut_bytes.sql

-- [times]
\ir ../times/_parse_duration.sql
\ir ../times/_cast_interval.sql
\ir ../times/_parse_time.sql

-- [hooks]
\ir ../hooks/_owner.sql
\ir ../hooks/_find_hook.sql

-- [tenants]
\ir ../tenants/_tenant_tables.sql
\ir ../tenants/force_row_security.sql
\ir ../tenants/isolate_tenants.sql
\ir ../tenants/bound_tenants.sql
\ir ../tenants/find_tenant.sql

-- [audit]
\ir ../audit/_actor.sql
\ir ../audit/write_audit.sql
\ir ../audit/_redact.sql

-- [locks]
\ir ../locks/lock_holders.sql

-- [notify]
\ir ../notify/_notify.sql
\ir ../notify/_notify_runners.sql

-- [filters]
\ir ../filters/_fits_filter.sql
\ir ../filters/_read_filter.sql
\ir ../filters/_walk_jobs.sql

-- [keys]
\ir ../keys/_newest_of_key.sql
\ir ../keys/_retire_superseded.sql

-- [limits]
\ir ../limits/_without.sql
\ir ../limits/_limit_name.sql
\ir ../limits/_lock_no.sql
\ir ../limits/_lock_limits.sql
\ir ../limits/_tenant_max_running.sql
\ir ../limits/_limits_of.sql
\ir ../limits/_limits_among.sql
\ir ../limits/_add_holds.sql
\ir ../limits/_drop_holds.sql
\ir ../limits/_holds_of_key.sql
\ir ../limits/_running_jobs.sql
\ir ../limits/_jobs_of_key.sql
\ir ../limits/_waiting_jobs.sql
\ir ../limits/_count_running.sql
\ir ../limits/_has_room.sql
\ir ../limits/_tenant_slots.sql
\ir ../limits/_next_of_key.sql
\ir ../limits/_park_jobs.sql
\ir ../limits/_unpark_jobs.sql
\ir ../limits/_wake_waiting.sql
\ir ../limits/_admit_by_key.sql
\ir ../limits/_admit_by_tenant.sql
\ir ../limits/_admit_jobs.sql
\ir ../limits/_asleep_in_vain.sql
\ir ../limits/_limit_violations.sql
\ir ../limits/_explain_limits.sql
\ir ../limits/_wake_jobs.sql
\ir ../limits/_apply_limits.sql

-- [enqueue]
\ir ../enqueue/_refuse_enqueue.sql
\ir ../enqueue/_update_pending.sql
\ir ../enqueue/_enqueue_keyed.sql
\ir ../enqueue/_parse_jobs.sql
\ir ../enqueue/enqueue_job.sql
\ir ../enqueue/enqueue_jobs.sql

-- [claim]
\ir ../claim/_next_lanes.sql
\ir ../claim/_first_lanes.sql
\ir ../claim/_look.sql
\ir ../claim/_lock_lane.sql
\ir ../claim/_next_tenants.sql
\ir ../claim/_lock_in_turn.sql
\ir ../claim/_cut_before_alone.sql
\ir ../claim/_pick_jobs.sql
\ir ../claim/claim_job.sql
\ir ../claim/get_payload.sql

-- [end]
\ir ../end/lease_state.sql
\ir ../end/_raise_lease_lost.sql
\ir ../end/_lock_leased.sql
\ir ../end/_lock_leased_many.sql
\ir ../end/_clamp_delay.sql
\ir ../end/_release_locked.sql
\ir ../end/backoff.sql
\ir ../end/check_lease.sql
\ir ../end/extend_jobs.sql
\ir ../end/finish_job.sql
\ir ../end/finish_jobs.sql
\ir ../end/fail_job.sql
\ir ../end/fail_jobs.sql
\ir ../end/release_job.sql
\ir ../end/release_jobs.sql
\ir ../end/release_claims.sql

-- [recover]
\ir ../recover/_recovery_note.sql
\ir ../recover/_interrupted_by_failover.sql
\ir ../recover/_silent_together.sql
\ir ../recover/_recover_locked.sql
\ir ../recover/recover_stale_jobs.sql
\ir ../recover/recover_runner.sql

-- [admin]
\ir ../admin/_refuse_bound_login.sql
\ir ../admin/_abandon_work.sql
\ir ../admin/_erase_jobs.sql
\ir ../admin/_delete_jobs.sql
\ir ../admin/_lock_for_admin.sql
\ir ../admin/_replay_locked.sql
\ir ../admin/_read_bulk_filter.sql
\ir ../admin/_lock_dead.sql
\ir ../admin/replay_job.sql
\ir ../admin/replay_jobs.sql
\ir ../admin/discard_job.sql
\ir ../admin/discard_jobs.sql
\ir ../admin/_stop_locked.sql
\ir ../admin/stop_job.sql
\ir ../admin/_keep_job_kind.sql
\ir ../admin/aa_job_kind_stays.sql
\ir ../admin/stop_jobs.sql
\ir ../admin/_parse_settings.sql
\ir ../admin/set_job_kind.sql
\ir ../admin/register_job_kind.sql
\ir ../admin/pause_kind.sql
\ir ../admin/resume_kind.sql
\ir ../admin/set_default_rate_limits.sql
\ir ../admin/set_tenant_limit.sql
\ir ../admin/run_job_now.sql
\ir ../admin/purge_tenant.sql

-- [steps]
\ir ../steps/_checked_step.sql
\ir ../steps/get_step.sql
\ir ../steps/save_step.sql
\ir ../steps/save_steps.sql
\ir ../steps/_note_attempt.sql

-- [schedule]
\ir ../schedule/_cron_field.sql
\ir ../schedule/_next_cron_time.sql
\ir ../schedule/_schedule_interval.sql
\ir ../schedule/_time_zone.sql
\ir ../schedule/next_time.sql
\ir ../schedule/_check_schedule.sql
\ir ../schedule/_lock_schedule.sql
\ir ../schedule/_latest_time.sql
\ir ../schedule/_enqueue_scheduled.sql
\ir ../schedule/set_schedule.sql
\ir ../schedule/alter_schedule.sql
\ir ../schedule/pause_schedule.sql
\ir ../schedule/resume_schedule.sql
\ir ../schedule/drop_schedule.sql
\ir ../schedule/run_schedule.sql
\ir ../schedule/run_schedules.sql
\ir ../schedule/v_job_schedule.sql

-- [declare]
\ir ../declare/_changed_keys.sql
\ir ../declare/_declare_settings.sql
\ir ../declare/_declare_schedule.sql
\ir ../declare/declare_job_kind.sql

-- [batch]
\ir ../batch/enqueue_batch.sql
\ir ../batch/close_batches.sql
\ir ../batch/_reopen_batch.sql

-- [producer]
\ir ../producer/cancel_job.sql
\ir ../producer/get_django_task.sql

-- [runner]
\ir ../runner/announce_runner.sql
\ir ../runner/sync_holds.sql
\ir ../runner/job_kind_settings.sql
\ir ../runner/rate_limits.sql
\ir ../runner/check_tenants.sql

-- [insight]
\ir ../insight/_jobs_ahead.sql
\ir ../insight/get_job.sql
\ir ../insight/count_jobs.sql
\ir ../insight/_live_runners.sql
\ir ../insight/count_runners.sql
\ir ../insight/find_jobs.sql
\ir ../insight/find_entries.sql
\ir ../insight/find_holders.sql
\ir ../insight/oldest_due.sql
\ir ../insight/_explain_runners.sql
\ir ../insight/explain_job.sql
\ir ../insight/job_metrics.sql
\ir ../insight/list_jobs.sql
\ir ../insight/show_job.sql
\ir ../insight/group_dead_jobs.sql
\ir ../insight/_pending_priorities.sql
\ir ../insight/job_overview.sql
\ir ../insight/job_minutes.sql
\ir ../insight/first_job_at.sql
\ir ../insight/_completion_rate.sql
\ir ../insight/job_backlog.sql
\ir ../insight/_batches.sql
\ir ../insight/job_batch.sql
\ir ../insight/job_timeline.sql
\ir ../insight/_payload_preview.sql
\ir ../insight/_payload_has_field.sql
\ir ../insight/_payload_has_value.sql
\ir ../insight/_read_search.sql
\ir ../insight/_search_candidates.sql
\ir ../insight/search_jobs.sql
\ir ../insight/job_stats.sql
\ir ../insight/job_runners.sql
\ir ../insight/job_tenants.sql

-- [upkeep]
\ir ../upkeep/_lock_upkeep.sql
\ir ../upkeep/note_upkeep.sql
\ir ../upkeep/_measure_minutes.sql
\ir ../upkeep/_note_minutes.sql
\ir ../upkeep/_row_violations.sql
\ir ../upkeep/_audit_entries.sql
\ir ../upkeep/_audit_violations.sql
\ir ../upkeep/_audit_slice.sql
\ir ../upkeep/_check_cron.sql
\ir ../upkeep/_cron_entries.sql
\ir ../upkeep/check_job_invariants.sql
\ir ../upkeep/watch_invariants.sql
\ir ../upkeep/_has_older.sql
\ir ../upkeep/purge_jobs.sql
\ir ../upkeep/cleanup_step.sql
\ir ../upkeep/cleanup_jobs.sql
\ir ../upkeep/_cleanup_job_step.sql
\ir ../upkeep/run_sql_job_step.sql
\ir ../upkeep/sql_job_kinds.sql
\ir ../upkeep/run_sql_jobs.sql
\ir ../upkeep/schedule_cleanup.sql
\ir ../upkeep/unschedule_cleanup.sql
\ir ../upkeep/job_schema_version.sql
\ir ../upkeep/job_schema_revision.sql

-- [views]
\ir as_platform.sql
\ir ../views/_all_jobs.sql
\ir as_owner.sql
\ir ../views/v_job_dlq.sql
\ir ../views/v_job_counts.sql
\ir ../views/v_job_running.sql
\ir ../views/v_job_stale.sql
\ir ../views/v_job_history.sql
\ir ../views/v_job_health.sql
\ir ../views/v_job_kind.sql

-- [old functions]
\ir overloads.sql

-- [kinds, grants]
\ir seed.sql
\ir grants.sql
\ir forwarders.sql
\ir as_installer.sql
