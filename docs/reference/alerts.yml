# Alert rules for Prometheus: load this file with rule_files. tests/monitoring/alerts_test.yml has their unit tests.
# The gauges come from the database and are the same in every runner: max by, never sum.
groups:
  - name: mdm-jobs
    rules:
      - alert: JobsWaitTooLong
        expr: max by (database, kind) (mdm_jobs_warning_long_wait) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Jobs of kind {{ $labels.kind }} have waited longer than its warn_after.'
          runbook: 'jobrunner status names what is in their way, and the remedy.'

      - alert: JobsWithoutRunner
        expr: max by (database, kind) (mdm_jobs_warning_no_runner) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Jobs of kind {{ $labels.kind }} are due and no live runner serves the kind.'
          runbook: 'Start one. If the handler was renamed or removed, see docs/operate/alerts.md#jobswithoutrunner.'

      - alert: RunnerVanished
        expr: max by (database) (mdm_jobs_warning_vanished_runner) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Runners have vanished with {{ $value }} running jobs.'
          runbook: 'jobrunner status names them; if they are dead, jobrunner recover --all takes their jobs back.'

      - alert: JobsCrashTheirProcess
        expr: max by (database, kind) (mdm_jobs_warning_crashing) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} jobs of kind {{ $labels.kind }} crash their process.'
          runbook: 'jobrunner status names one; jobrunner pause {{ $labels.kind }} stops the crashes meanwhile.'

      - alert: DatabaseIsCopy
        expr: max by (database) (mdm_jobs_warning_copied_database) > 0
        labels: {severity: critical}
        annotations:
          summary: 'No job runs, because the database was renamed or is a copy.'
          runbook: 'jobrunner status names the original; take over or clear the jobs.'

      - alert: RunnersLackConnections
        expr: max by (database) (mdm_jobs_warning_no_connections) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} runners cannot get connections.'
          runbook: 'Raise the connection limit of their login or the server, or lower --concurrency.'

      - alert: RunnerStalled
        expr: max by (database) (mdm_jobs_warning_stalled_runner) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} runners cannot record outcomes.'
          runbook: 'jobrunner status names them; see docs/operate/alerts.md#runnerstalled before a restart.'

      - alert: ScheduleStalled
        expr: >-
          max by (database, kind) (mdm_jobs_warning_skipping_schedule) > 0
          or max by (database, kind) (mdm_jobs_warning_stopped_schedule) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A schedule of kind {{ $labels.kind }} is not enqueueing jobs.'
          runbook: 'jobrunner status names the schedule, and the job or error that stops it.'

      - alert: JobsRetrying
        expr: max by (database, kind, tenant) (mdm_jobs_warning_retrying) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} jobs of kind {{ $labels.kind }} are retrying.'
          runbook: 'jobrunner status names the error; fix it, then jobrunner jobs retry --kind {{ $labels.kind }}.'

      - alert: LockKeyBlocked
        expr: max by (database, kind) (mdm_jobs_warning_blocked_key) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} dead jobs of kind {{ $labels.kind }} block their lock keys.'
          runbook: 'jobrunner status names them; fix the cause, then jobrunner dlq replay ID, or give them up.'

      - alert: ReactionsRefused
        expr: max by (database, kind) (mdm_jobs_warning_refused_reactions) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} dead jobs of kind {{ $labels.kind }} wait for their on_death job.'
          runbook: 'Register or enable the kind that on_death names, or correct the setting.'

      - alert: HousekeepingFails
        expr: >-
          max by (database) (mdm_jobs_warning_housekeeping_failed) > 0
          or max by (database) (mdm_jobs_warning_hidden_jobs) > 0
          or max by (database) (mdm_jobs_warning_disabled_triggers) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Housekeeping fails, or jobs can be hidden from claims.'
          runbook: 'jobrunner status names the error and its remedy.'

      - alert: WebhookEndpointFailing
        expr: >-
          max by (database, kind, tenant) (mdm_jobs_warning_failing_endpoint) > 0
          or max by (database, kind, tenant) (mdm_jobs_warning_paused_endpoint) > 0
          or max by (database, kind, tenant) (mdm_jobs_warning_disabled_endpoint) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: 'A webhook endpoint is failing or paused, or was disabled by a 410 response.'
          runbook: 'jobrunner webhooks list names the endpoint and its error.'

      - alert: WebhookDeliveriesDead
        expr: max by (database, kind, tenant) (mdm_jobs_warning_dead_deliveries) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} webhook deliveries are dead.'
          runbook: 'jobrunner webhooks dead lists them; fix the cause, then jobrunner webhooks replay ENDPOINT.'

      - alert: TransactionBlocksVacuum
        expr: max by (database) (mdm_jobs_warning_long_transaction) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A transaction has held back vacuum for at least {{ $value | humanizeDuration }}.'
          runbook: 'jobrunner status names the session or standby; end the transaction if it is not needed.'

      - alert: JobsDied
        # The gauge also sees deaths that no scraped runner has counted, such as those in a recovery by pg_cron.
        expr: >-
          sum by (database, kind) (increase(mdm_jobs_attempts_total{outcome="dlq"}[15m])) > 0
          or max by (database, kind) (mdm_jobs_recently_dead) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Jobs of kind {{ $labels.kind }} went to the dead letter queue.'
          runbook: 'jobrunner dlq list --kind {{ $labels.kind }}; fix the cause, then jobrunner dlq replay ID.'

      - alert: DeadJobsWait
        expr: max by (database, kind) (sum by (database, kind, instance) (mdm_jobs_dlq)) > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: '{{ $value }} dead jobs of kind {{ $labels.kind }} need to be replayed or discarded.'
          runbook: 'jobrunner dlq list --kind {{ $labels.kind }}; replay or discard them.'

      - alert: JobsFailOften
        expr: >-
          sum by (database, kind) (rate(mdm_jobs_attempts_total{outcome=~"failed|dlq"}[15m]))
          / sum by (database, kind) (rate(mdm_jobs_attempts_total{outcome!="released"}[15m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'More than half of the runs of kind {{ $labels.kind }} fail.'
          runbook: 'The log has the errors as job_failed; jobrunner pause {{ $labels.kind }} saves attempts meanwhile.'

      - alert: LeasesAreLost
        expr: sum by (database, kind) (increase(mdm_jobs_lost_leases_total[15m])) > 10
        labels: {severity: warning}
        annotations:
          summary: 'Leases of kind {{ $labels.kind }} are lost: runners stall, or stale_ttl is too short.'
          runbook: 'Check the load on the runners, and the stale_ttl shown by jobrunner kinds.'

      - alert: HandlersHang
        expr: mdm_jobs_workers{state="stuck"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} handlers of {{ $labels.instance }} are still running after cancellation.'
          runbook: 'The log names the jobs (handler_timeout, lease_lost); restart the runner, or use --processes.'

      - alert: RunnerProcessesDie
        expr: sum by (database, instance) (increase(mdm_jobs_process_exits_total{reason!="retired"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: 'Child processes of {{ $labels.instance }} keep crashing or being killed.'
          runbook: 'The log gives the cause as process_died or process_killed.'

      - alert: UpkeepOverdue
        expr: >-
          min by (database) (mdm_jobs_recover_age_seconds) > 900
          or min by (database) (mdm_jobs_purge_age_seconds) > 900
          or min by (database) (mdm_jobs_compact_age_seconds) > 900
          or min by (database) (mdm_jobs_invariants_age_seconds) > 900
          or min by (database) (mdm_jobs_waits_age_seconds) > 900
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Maintenance has not run for {{ $value | humanizeDuration }}: stale or expired jobs may pile up.'
          runbook: 'jobrunner doctor names the task; start a runner, or see docs/operate/alerts.md#upkeepoverdue.'

      - alert: InvariantsBroken
        expr: max by (database) (mdm_jobs_violations) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Maintenance found {{ $value }} inconsistent jobs in the last day.'
          runbook: 'mdm.v_job_health names them; docs/reference/health.md#invariants has the remedies.'

      - alert: JobsDatabaseUnreachable
        expr: mdm_jobs_database_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'The runner {{ $labels.instance }} cannot read the gauges from its database.'
          runbook: 'Its log says why (database_lost, gauges_lost); jobrunner doctor checks the connection.'

      - alert: JobsTargetDown
        expr: up{job="mdm-jobs"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}.'
          runbook: 'Check the host and its runner; jobrunner status shows whether it took jobs with it.'

      - alert: NoJobRunner
        expr: absent(mdm_jobs_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus is scraping no runner.'
          runbook: 'Start a runner with --metrics-port, and check the Prometheus targets.'
