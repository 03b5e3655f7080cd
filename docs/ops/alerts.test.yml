# Tests of alerts.yml. Run them with drills/packages/alerts.
# In each test, nothing may fire for 30 minutes. Then a fault begins, and two hours later exactly the listed alerts fire.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: no node is scraped
    interval: 1m
    input_series:
      - { series: ankusa_core_busy_ratio, values: 0+0x29 stale }
    promql_expr_test:
      - &quiet
        expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])'
        eval_time: 29m
        exp_samples: []
      - expr: &firing 'sum without (alertstate, severity, job) (ALERTS{alertstate="firing"})'
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaAbsent"}' }

  - name: the node is down
    interval: 1m
    input_series:
      - &scraped { series: ankusa_core_busy_ratio, values: 0+0x150 }
      - { series: 'up{instance="a",job="ankusa"}', values: 1x29 0+0x120 }
      - { series: 'probe_success{instance="a",job="ankusa-ready"}', values: 1x29 0+0x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaNodeDown",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaNotReady",instance="a"}' }

  - name: sources refuse hooks or receive none
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_source_refusing{instance="a",source_id="code",cause="payload_too_large"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_source_silent{instance="a",source_id="payments"}', values: 1x150 }
      - { series: 'ankusa_source_silent{instance="b",source_id="payments"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_source_silent{instance="a",source_id="other"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_source_silent{instance="b",source_id="other"}', values: 0+0x150 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaSourceRefusing",instance="a",source_id="code",cause="payload_too_large"}' }
          - { value: 1, labels: '{alertname="AnkusaSourceSilent",source_id="payments"}' }
          - { value: 1, labels: '{alertname="AnkusaSourceSilent",instance="a",source_id="other"}' }

  - name: node faults
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_load_shed_total{instance="a"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_core_reactor_stalls_total{instance="a",core="1"}', values: 0+1x29 35+5x120 }
      - { series: 'ankusa_config_replacement_unsafe{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_log_lines_dropped_total{instance="a"}', values: 0+0x29 1+1x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaShedding",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaCoreStalls",instance="a",core="1"}' }
          - { value: 1, labels: '{alertname="AnkusaReplacementUnsafe",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaLogLinesDropped",instance="a"}' }

  - name: disk faults
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_wal_fences_total{instance="a"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="store_full"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_store_free_bytes{instance="a"}', values: 7e9x29 5e9x120 }
      - { series: 'ankusa_store_min_free_bytes{instance="a"}', values: 1e9x150 }
      - { series: 'ankusa_wal_read_failures_total{instance="a"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_store_free_bytes{instance="no-wal"}', values: 0+0x150 }
      - { series: 'ankusa_store_min_free_bytes{instance="no-wal"}', values: 0+0x150 }
      - { series: 'ankusa_store_slots{instance="no-wal"}', values: 0+0x150 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaStoreFenced",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaStoreUnavailable",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaDiskSoonFull",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaHooksUnreadable",instance="a"}' }

  - name: six signature failures a minute matter to a quiet source, but not to a busy one
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_source_verify_failures_total{instance="a",source_id="payments"}', values: 0+0x29 6+6x120 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="rejected"}', values: 0+0x29 6+6x120 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="committed"}', values: 0+6x150 }
      - { series: 'ankusa_source_verify_failures_total{instance="a",source_id="shop"}', values: 0+6x150 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="shop",outcome="committed"}', values: 0+6000x150 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaVerifyFailures",instance="a",source_id="payments"}' }
    alert_rule_test:
      - alertname: AnkusaVerifyFailures
        eval_time: 150m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, source_id: payments }
            exp_annotations:
              summary: "50% of the requests to payments on a fail verification; the log gives the reason"
              runbook: "docs/operate/monitoring.md#ankusaverifyfailures"

  - name: many signature failures matter to a busy source; one stray request does not
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_source_verify_failures_total{instance="a",source_id="payments"}', values: 0+0x29 10+10x120 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="committed"}', values: 0+6000x150 }
      - { series: 'ankusa_source_verify_failures_total{instance="a",source_id="shop"}', values: 0+0x9 1x140 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="shop",outcome="rejected"}', values: 0+0x9 1x140 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaVerifyFailures",instance="a",source_id="payments"}' }

  - name: dead letters alert until they are handled
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_sink_dead_letters{instance="a",source_id="payments",sink="app"}', values: 0+0x29 30x120 }
      - { series: 'ankusa_sink_dead_letters{instance="a",source_id="shop",sink="app"}', values: 0+0x29 5x30 0+0x90 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaDeadLetters",instance="a",source_id="payments",sink="app"}' }
    alert_rule_test:
      - alertname: AnkusaDeadLetters
        eval_time: 150m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, source_id: payments, sink: app }
            exp_annotations:
              summary: "sink payments/app on a has 30 dead letters; see ankusa dlq list"
              runbook: "docs/operate/monitoring.md#ankusadeadletters"

  - name: a sink fails; an open breaker without a backlog does not alert
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_sink_breaker_open{instance="a",source_id="payments",sink="app"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_sink_backlog{instance="a",source_id="payments",sink="app"}', values: 9x150 }
      - { series: 'ankusa_sink_oldest_due_age_seconds{instance="a",source_id="payments",sink="app"}', values: 300x29 600x120 }
      - { series: 'ankusa_sink_oldest_undelivered_age_seconds{instance="a",source_id="payments",sink="app"}', values: 3600x29 7200x120 }
      - { series: 'ankusa_sink_breaker_open{instance="a",source_id="shop",sink="app"}', values: 1x150 }
      - { series: 'ankusa_sink_backlog{instance="a",source_id="shop",sink="app"}', values: 0+0x150 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaBreakerOpen",instance="a",source_id="payments",sink="app"}' }
          - { value: 1, labels: '{alertname="AnkusaDeliveriesLate",instance="a",source_id="payments",sink="app"}' }
          - { value: 1, labels: '{alertname="AnkusaHookStuck",instance="a",source_id="payments",sink="app"}' }
    alert_rule_test:
      - alertname: AnkusaBreakerOpen
        eval_time: 150m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, source_id: payments, sink: app }
            exp_annotations:
              summary: "sink payments/app on a has been failing for ten minutes; see ankusa status"
              runbook: "docs/operate/monitoring.md#ankusabreakeropen"

  - name: dedupe faults
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_dedupe_fleet_down{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_dedupe_fleet_resets_total{instance="a"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_dedupe_key_missing_total{instance="a",source_id="payments"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_source_dedupe_mismatches_total{instance="a",source_id="payments"}', values: 0+0x99 1x50 }
      - { series: 'ankusa_dedupe_window_seconds{instance="a",core="0"}', values: 600x150 }
      - { series: 'ankusa_dedupe_evicted_total{instance="a"}', values: 0+0x29 1+1x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaDedupeFleetDown",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaDedupeFleetKeysLost",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaDedupeKeyMissing",instance="a",source_id="payments"}' }
          - { value: 1, labels: '{alertname="AnkusaDedupeMismatch",instance="a",source_id="payments"}' }
          - { value: 1, labels: '{alertname="AnkusaDedupeWindowShort",instance="a"}' }

  - name: backups fail
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_backup_store_failures_total{instance="a",store="primary"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_backup_store_age_seconds{instance="a",store="primary"}', values: 3600x29 3601x120 }
      - { series: 'ankusa_backup_age_seconds{instance="a"}', values: 3600x29 3601x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaBackupFailing",instance="a",store="primary"}' }
          - { value: 1, labels: '{alertname="AnkusaBackupStoreOld",instance="a",store="primary"}' }
          - { value: 1, labels: '{alertname="AnkusaBackupOld",instance="a"}' }

  - name: the intake log is down
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_intake_ready{instance="a"}', values: 1x29 0+0x120 }
      - { series: 'ankusa_intake_reconcile_stuck{instance="a"}', values: 0+0x29 2x120 }
      - { series: 'ankusa_intake_reconcile_oldest_age_seconds{instance="a"}', values: 10x29 11x120 }
      - { series: 'ankusa_intake_offset_lag_seconds{instance="a"}', values: 5x29 6x120 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="committed"}', values: 0+1000x150 }
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="intake_unavailable"}', values: 0+1x29 50+20x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaIntakeDown",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIntakeStuck",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIntakeCarried",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIntakeLag",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIntakeRefusing",instance="a"}' }

  - name: the intake log is slow
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_intake_publish_duration_seconds_bucket{instance="a",outcome="ok",le="0.1"}', values: 0+100x29 2990+90x120 }
      - { series: 'ankusa_intake_publish_duration_seconds_bucket{instance="a",outcome="ok",le="1"}', values: 0+100x150 }
      - { series: 'ankusa_intake_publish_duration_seconds_bucket{instance="a",outcome="ok",le="+Inf"}', values: 0+100x150 }
      - { series: 'ankusa_intake_throttle_seconds{instance="a"}', values: 0+0x29 1x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaIntakeSlow",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIntakeThrottled",instance="a"}' }

  - name: two nodes share an id, and hooks were adopted before the first scrape
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_intake_superseded{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_intake_adopted_total{instance="a"}', values: _x145 3x5 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaNodeSuperseded",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaNodeIdShared",instance="a"}' }

  - name: the archive fails
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_archive_oldest_pending_seconds{instance="a"}', values: 900x29 901x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaArchiveBehind",instance="a"}' }

  - name: lifecycle events are not delivered
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_lifecycle_pending_events{instance="a"}', values: 1x9 0+0x19 1x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaLifecycleBacklog",instance="a"}' }

  - name: hooks may be lost
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_possible_loss_timestamp_seconds{instance="a"}', values: 0+0x29 1800x1500 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaHooksMayBeLost",instance="a"}' }
      - expr: ALERTS{alertname="AnkusaHooksMayBeLost"}
        eval_time: 25h
        exp_samples: []

  - name: the quarantine fills up
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_ingest_requests_total{instance="a",source_id="payments",outcome="quarantine_full"}', values: 0+0x29 1+1x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaQuarantineRefusing",instance="a",source_id="payments"}' }

  - name: another node is silent, and settings differ
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_peer_undelivered_hooks{instance="a",peer="b"}', values: _x30 840x120 }
      - { series: 'ankusa_peer_log_deadline_timestamp_seconds{instance="a",peer="b"}', values: _x30 20000x120 }
      - { series: 'ankusa_peer_log_deadline_timestamp_seconds{instance="a",peer="c"}', values: _x30 200000x120 }
      - { series: 'ankusa_peer_rescue_failed{instance="a",peer="b"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_settings_fault{instance="a"}', values: 0+0x29 1x120 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaPeerSilent",peer="b"}' }
          - { value: 1, labels: '{alertname="AnkusaPeerDeadline",peer="b"}' }
          - { value: 1, labels: '{alertname="AnkusaRescueFailed",peer="b"}' }
          - { value: 1, labels: '{alertname="AnkusaSettingsFault",instance="a"}' }

  - name: a lasting problem alerts, unless it has its own rule
    interval: 1m
    input_series:
      - *scraped
      - { series: 'ankusa_problems{instance="a",code="reload_failed",severity="warning"}', values: 1x5 stale _x23 1x120 }
      - { series: 'ankusa_problems{instance="a",code="backfill_failing",severity="warning"}', values: _x30 1x120 }
      - { series: 'ankusa_problems{instance="a",code="backfill_failing",severity="error"}', values: _x30 2x120 }
      - { series: 'ankusa_problems{instance="a",code="dead_letters",severity="warning"}', values: 1x150 }
      - { series: 'ankusa_problems{instance="a",code="intake_stuck",severity="error"}', values: 1x150 }
    promql_expr_test:
      - *quiet
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaProblem",instance="a",code="reload_failed"}' }
          - { value: 1, labels: '{alertname="AnkusaProblem",instance="a",code="backfill_failing"}' }
