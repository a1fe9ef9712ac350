# Unit tests of docs/reference/alerts.yml for `promtool test rules`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a backlog that nobody serves
    interval: 1m
    input_series:
      - series: 'mdm_jobs_build_info{instance="a"}'
        values: '1x60'
      - series: 'mdm_jobs_warning_long_wait{kind="reindex", tenant="", instance="a"}'
        values: '_x15 3x45'
      - series: 'mdm_jobs_warning_long_wait{kind="reindex", tenant="", instance="b"}'
        values: '_x15 3x45'
      - series: 'mdm_jobs_warning_no_runner{kind="reindex", tenant="", instance="a"}'
        values: '_ 3x59'
      - series: 'mdm_jobs_oldest_due_seconds{kind="paused", instance="a"}'
        values: '0+60x60'
      - series: 'mdm_jobs_paused{kind="paused", instance="a"}'
        values: '1x60'
      - series: 'mdm_jobs_live_runners{kind="paused", instance="a"}'
        values: '0x60'
      - series: 'mdm_jobs_oldest_due_seconds{kind="limited", instance="a"}'
        values: '0+60x60'
      - series: 'mdm_jobs_at_max_rate{kind="limited", instance="a"}'
        values: '1x60'
      - series: 'mdm_jobs_oldest_due_seconds{kind="email_send", instance="a"}'
        values: '0x60'
      - series: 'mdm_jobs_live_runners{kind="email_send", instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 15m
        alertname: JobsWaitTooLong
      - eval_time: 17m
        alertname: JobsWaitTooLong
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex}
            exp_annotations:
              summary: 'Jobs of kind reindex have waited longer than its warn_after.'
              runbook: 'jobrunner status names what is in their way, and the remedy.'
      - eval_time: 2m
        alertname: JobsWithoutRunner
        exp_alerts:
          - exp_labels: {severity: critical, kind: reindex}
            exp_annotations:
              summary: 'Jobs of kind reindex are due and no live runner serves the kind.'
              runbook: 'Start one. If the handler was renamed or removed, see docs/operate/alerts.md#jobswithoutrunner.'
      - eval_time: 10m
        alertname: NoJobRunner

  - name: incidents fire within a minute of their gauge
    interval: 1m
    input_series:
      - series: 'mdm_jobs_warning_vanished_runner{instance="a"}'
        values: '_ 3x5'
      - series: 'mdm_jobs_warning_retrying{kind="reindex", tenant="t", instance="a"}'
        values: '_ 12x5'
      - series: 'mdm_jobs_warning_retrying{kind="reindex", tenant="t", instance="b"}'
        values: '_ 12x5'
      - series: 'mdm_jobs_warning_blocked_key{kind="reindex", tenant="", instance="a"}'
        values: '_ 2x5'
      - series: 'mdm_jobs_warning_blocked_key{kind="reindex", tenant="", instance="b"}'
        values: '_ 2x5'
      - series: 'mdm_jobs_warning_refused_reactions{kind="reindex", tenant="", instance="a"}'
        values: '_ 3x5'
      - series: 'mdm_jobs_warning_failing_endpoint{kind="outbox_dispatch", tenant="t", instance="a"}'
        values: '_ 1x5'
      - series: 'mdm_jobs_warning_disabled_endpoint{kind="outbox_dispatch", tenant="u", instance="a"}'
        values: '_ 1x5'
      - series: 'mdm_jobs_warning_dead_deliveries{kind="outbox_dispatch", tenant="t", instance="a"}'
        values: '_ 7x5'
      - series: 'mdm_jobs_warning_long_transaction{instance="a"}'
        values: '_ 600x5'
      - series: 'mdm_jobs_recently_dead{kind="reindex", instance="a"}'
        values: '0 1x5'
      - series: 'up{job="mdm-jobs", instance="c"}'
        values: '1 0x5'
      - series: 'up{job="other", instance="d"}'
        values: '1 0x5'
    alert_rule_test:
      - eval_time: 0m
        alertname: RunnerVanished
      - eval_time: 2m
        alertname: RunnerVanished
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'Runners have vanished with 3 running jobs.'
              runbook: 'jobrunner status names them; if they are dead, jobrunner recover --all takes their jobs back.'
      - eval_time: 0m
        alertname: JobsRetrying
      - eval_time: 2m
        alertname: JobsRetrying
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex, tenant: t}
            exp_annotations:
              summary: '12 jobs of kind reindex are retrying.'
              runbook: 'jobrunner status names the error; fix it, then jobrunner jobs retry --kind reindex.'
      - eval_time: 0m
        alertname: LockKeyBlocked
      - eval_time: 2m
        alertname: LockKeyBlocked
        exp_alerts:
          - exp_labels: {severity: critical, kind: reindex}
            exp_annotations:
              summary: '2 dead jobs of kind reindex block their lock keys.'
              runbook: 'jobrunner status names them; fix the cause, then jobrunner dlq replay ID, or give them up.'
      - eval_time: 0m
        alertname: ReactionsRefused
      - eval_time: 2m
        alertname: ReactionsRefused
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex}
            exp_annotations:
              summary: '3 dead jobs of kind reindex wait for their on_death job.'
              runbook: 'Register or enable the kind that on_death names, or correct the setting.'
      - eval_time: 0m
        alertname: WebhookEndpointFailing
      - eval_time: 2m
        alertname: WebhookEndpointFailing
        exp_alerts:
          - exp_labels: {severity: warning, kind: outbox_dispatch, tenant: t}
            exp_annotations:
              summary: 'A webhook endpoint is failing or paused, or was disabled by a 410 response.'
              runbook: 'jobrunner webhooks list names the endpoint and its error.'
          - exp_labels: {severity: warning, kind: outbox_dispatch, tenant: u}
            exp_annotations:
              summary: 'A webhook endpoint is failing or paused, or was disabled by a 410 response.'
              runbook: 'jobrunner webhooks list names the endpoint and its error.'
      - eval_time: 0m
        alertname: WebhookDeliveriesDead
      - eval_time: 2m
        alertname: WebhookDeliveriesDead
        exp_alerts:
          - exp_labels: {severity: warning, kind: outbox_dispatch, tenant: t}
            exp_annotations:
              summary: '7 webhook deliveries are dead.'
              runbook: 'jobrunner webhooks dead lists them; fix the cause, then jobrunner webhooks replay ENDPOINT.'
      - eval_time: 0m
        alertname: TransactionBlocksVacuum
      - eval_time: 2m
        alertname: TransactionBlocksVacuum
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 'A transaction has held back vacuum for at least 10m 0s.'
              runbook: 'jobrunner status names the session or standby; end the transaction if it is not needed.'
      - eval_time: 0m
        alertname: JobsDied
      - eval_time: 2m
        alertname: JobsDied
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex}
            exp_annotations:
              summary: 'Jobs of kind reindex went to the dead letter queue.'
              runbook: 'jobrunner dlq list --kind reindex; fix the cause, then jobrunner dlq replay ID.'
      - eval_time: 0m
        alertname: JobsTargetDown
      - eval_time: 2m
        alertname: JobsTargetDown
        exp_alerts:
          - exp_labels: {severity: warning, job: mdm-jobs, instance: c}
            exp_annotations:
              summary: 'Prometheus cannot scrape c.'
              runbook: 'Check the host and its runner; jobrunner status shows whether it took jobs with it.'

  - name: jobs die, seen by two runners that export the same gauges
    interval: 1m
    input_series:
      - series: 'mdm_jobs_attempts_total{kind="reindex", outcome="dlq", instance="a"}'
        values: '0x20 1x1500'
      - series: 'mdm_jobs_attempts_total{kind="reindex", outcome="dlq", instance="b"}'
        values: '0x1520'
      - series: 'mdm_jobs_dlq{tenant="", kind="reindex", instance="a"}'
        values: '0x20 1x1500'
      - series: 'mdm_jobs_dlq{tenant="t", kind="reindex", instance="a"}'
        values: '2x1520'
      - series: 'mdm_jobs_dlq{tenant="", kind="reindex", instance="b"}'
        values: '0x20 1x1500'
      - series: 'mdm_jobs_dlq{tenant="t", kind="reindex", instance="b"}'
        values: '2x1520'
      - series: 'mdm_jobs_dlq{tenant="", kind="email_send", instance="a"}'
        values: '0x1520'
    alert_rule_test:
      - eval_time: 19m
        alertname: JobsDied
      - eval_time: 25m
        alertname: JobsDied
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex}
            exp_annotations:
              summary: 'Jobs of kind reindex went to the dead letter queue.'
              runbook: 'jobrunner dlq list --kind reindex; fix the cause, then jobrunner dlq replay ID.'
      - eval_time: 45m
        alertname: JobsDied
      - eval_time: 23h
        alertname: DeadJobsWait
      - eval_time: 25h
        alertname: DeadJobsWait
        exp_alerts:
          - exp_labels: {severity: info, kind: reindex}
            exp_annotations:
              summary: '3 dead jobs of kind reindex need to be replayed or discarded.'
              runbook: 'jobrunner dlq list --kind reindex; replay or discard them.'

  - name: runs fail, leases are lost
    interval: 1m
    input_series:
      - series: 'mdm_jobs_attempts_total{kind="reindex", outcome="failed", instance="a"}'
        values: '0+10x60'
      - series: 'mdm_jobs_attempts_total{kind="reindex", outcome="done", instance="a"}'
        values: '0+2x60'
      - series: 'mdm_jobs_attempts_total{kind="email_send", outcome="failed", instance="a"}'
        values: '0+1x60'
      - series: 'mdm_jobs_attempts_total{kind="email_send", outcome="done", instance="a"}'
        values: '0+9x60'
      - series: 'mdm_jobs_lost_leases_total{kind="reindex", instance="a"}'
        values: '0+1x60'
      - series: 'mdm_jobs_lost_leases_total{kind="email_send", instance="a"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: JobsFailOften
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex}
            exp_annotations:
              summary: 'More than half of the runs of kind reindex fail.'
              runbook: 'The log has the errors as job_failed; jobrunner pause reindex saves attempts meanwhile.'
      - eval_time: 30m
        alertname: LeasesAreLost
        exp_alerts:
          - exp_labels: {severity: warning, kind: reindex}
            exp_annotations:
              summary: 'Leases of kind reindex are lost: runners stall, or stale_ttl is too short.'
              runbook: 'Check the load on the runners, and the stale_ttl shown by jobrunner kinds.'

  - name: nothing works any more
    interval: 1m
    input_series:
      - series: 'mdm_jobs_recover_age_seconds{instance="a"}'
        values: '0+60x60'
      - series: 'mdm_jobs_purge_age_seconds{instance="a"}'
        values: '100x60'
      - series: 'mdm_jobs_database_up{instance="a"}'
        values: '1x10 0x50'
      - series: 'mdm_jobs_violations{instance="a"}'
        values: '0x10 2x50'
      - series: 'mdm_jobs_violations{instance="b"}'
        values: '0x10 2x50'
    alert_rule_test:
      - eval_time: 10m
        alertname: InvariantsBroken
      - eval_time: 11m
        alertname: InvariantsBroken
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'Maintenance found 2 inconsistent jobs in the last day.'
              runbook: 'mdm.v_job_health names them; docs/reference/health.md#invariants has the remedies.'
      - eval_time: 14m
        alertname: UpkeepOverdue
      - eval_time: 20m
        alertname: UpkeepOverdue
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'Maintenance has not run for 20m 0s: stale or expired jobs may pile up.'
              runbook: 'jobrunner doctor names the task; start a runner, or see docs/operate/alerts.md#upkeepoverdue.'
      - eval_time: 12m
        alertname: JobsDatabaseUnreachable
      - eval_time: 20m
        alertname: JobsDatabaseUnreachable
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'The runner a cannot read the gauges from its database.'
              runbook: 'Its log says why (database_lost, gauges_lost); jobrunner doctor checks the connection.'
      - eval_time: 20m
        alertname: NoJobRunner
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'Prometheus is scraping no runner.'
              runbook: 'Start a runner with --metrics-port, and check the Prometheus targets.'

  - name: a handler that does not return after its job was stopped
    interval: 1m
    input_series:
      - series: 'mdm_jobs_workers{state="stuck", instance="a"}'
        values: '0x5 1x30'
      - series: 'mdm_jobs_workers{state="busy", instance="a"}'
        values: '4x35'
    alert_rule_test:
      - eval_time: 10m
        alertname: HandlersHang
      - eval_time: 20m
        alertname: HandlersHang
        exp_alerts:
          - exp_labels: {severity: warning, state: stuck, instance: a}
            exp_annotations:
              summary: '1 handlers of a are still running after cancellation.'
              runbook: 'The log names the jobs (handler_timeout, lease_lost); restart the runner, or use --processes.'

  - name: a healthy database does not hide the trouble of another
    interval: 1m
    input_series:
      - series: 'mdm_jobs_process_exits_total{database="north", reason="retired", instance="a"}'
        values: '0+9x20'
      - series: 'mdm_jobs_process_exits_total{database="south", reason="crashed", instance="a"}'
        values: '0+2x20'
      - series: 'mdm_jobs_live_runners{database="north", kind="reindex"}'
        values: '1x20'
      - series: 'mdm_jobs_live_runners{database="south", kind="reindex"}'
        values: '0x20'
      - series: 'mdm_jobs_warning_no_runner{database="south", kind="reindex"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: RunnerProcessesDie
        exp_alerts:
          - exp_labels: {severity: warning, database: south, instance: a}
            exp_annotations:
              summary: 'Child processes of a keep crashing or being killed.'
              runbook: 'The log gives the cause as process_died or process_killed.'
      - eval_time: 10m
        alertname: JobsWithoutRunner
        exp_alerts:
          - exp_labels: {severity: critical, database: south, kind: reindex}
            exp_annotations:
              summary: 'Jobs of kind reindex are due and no live runner serves the kind.'
              runbook: 'Start one. If the handler was renamed or removed, see docs/operate/alerts.md#jobswithoutrunner.'

  - name: crashes, connections and schedules
    interval: 1m
    input_series:
      - series: 'mdm_jobs_warning_crashing{kind="thumbnail", tenant="", instance="a"}'
        values: '_ 3x5'
      - series: 'mdm_jobs_warning_copied_database{kind="", tenant="", instance="a"}'
        values: '_ 1x5'
      - series: 'mdm_jobs_warning_stalled_runner{kind="", tenant="", instance="a"}'
        values: '_ 2x5'
      - series: 'mdm_jobs_warning_no_connections{kind="", tenant="", instance="a"}'
        values: '_ 2x5'
      - series: 'mdm_jobs_warning_skipping_schedule{kind="poll", tenant="", instance="a"}'
        values: '_ 1x5'
    alert_rule_test:
      - eval_time: 1m
        alertname: JobsCrashTheirProcess
        exp_alerts:
          - exp_labels: {severity: critical, kind: thumbnail}
            exp_annotations:
              summary: '3 jobs of kind thumbnail crash their process.'
              runbook: 'jobrunner status names one; jobrunner pause thumbnail stops the crashes meanwhile.'
      - eval_time: 1m
        alertname: DatabaseIsCopy
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'No job runs, because the database was renamed or is a copy.'
              runbook: 'jobrunner status names the original; take over or clear the jobs.'
      - eval_time: 1m
        alertname: RunnersLackConnections
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: '2 runners cannot get connections.'
              runbook: 'Raise the connection limit of their login or the server, or lower --concurrency.'
      - eval_time: 2m
        alertname: RunnerStalled
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: '2 runners cannot record outcomes.'
              runbook: 'jobrunner status names them; see docs/operate/alerts.md#runnerstalled before a restart.'
      - eval_time: 2m
        alertname: ScheduleStalled
        exp_alerts:
          - exp_labels: {severity: warning, kind: poll}
            exp_annotations:
              summary: 'A schedule of kind poll is not enqueueing jobs.'
              runbook: 'jobrunner status names the schedule, and the job or error that stops it.'

  - name: housekeeping that keeps failing
    interval: 1m
    input_series:
      - series: 'mdm_jobs_warning_housekeeping_failed{kind="", tenant="", instance="a"}'
        values: '1x12'
    alert_rule_test:
      - eval_time: 9m
        alertname: HousekeepingFails
      - eval_time: 11m
        alertname: HousekeepingFails
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 'Housekeeping fails, or jobs can be hidden from claims.'
              runbook: 'jobrunner status names the error and its remedy.'
