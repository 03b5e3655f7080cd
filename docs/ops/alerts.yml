# Alert rules for Prometheus. Thresholds that depend on what you promise are marked.
groups:
  - name: ankusa
    rules:
      - alert: AnkusaAbsent
        expr: absent(ankusa_core_busy_ratio)
        for: 1m
        labels: { severity: page }
        annotations: { summary: "no node is scraped" }
      - alert: AnkusaStoreFenced
        expr: increase(ankusa_wal_fences_total[5m]) > 0
        labels: { severity: page }
        annotations: { summary: "a write or sync failed on {{ $labels.instance }}; look at its disk" }
      - alert: AnkusaStoreUnavailable
        expr: sum by (instance) (increase(ankusa_ingest_requests_total{outcome=~"store_unavailable|store_full"}[5m])) > 0
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} refuses hooks because of its store" }
      - alert: AnkusaShedding
        expr: increase(ankusa_load_shed_total[5m]) > 0
        for: 5m
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} gets more than it can commit" }
      - alert: AnkusaDiskSoonFull
        # Adjust the margin of 5 GB to your ingest rate.
        expr: ankusa_store_free_bytes < ankusa_store_min_free_bytes + 5e9
        for: 5m
        labels: { severity: page }
        annotations: { summary: "{{ $value | humanize1024 }}B free for the store of {{ $labels.instance }}" }
      - alert: AnkusaIngestCertificate
        expr: ankusa_ingest_certificate_end_timestamp_seconds > 0 and ankusa_ingest_certificate_end_timestamp_seconds < time() + 1209600
        labels: { severity: ticket }
        annotations: { summary: "The TLS certificate of {{ $labels.instance }} expires within two weeks. Renew http.tls.cert and check the log for reload errors." }
      - alert: AnkusaDeliveriesLate
        # Yours: how long a hook may wait for its sink.
        expr: ankusa_dispatch_oldest_due_age_seconds > 300
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "a delivery of {{ $labels.instance }} has been due for {{ $value | humanizeDuration }}" }
      - alert: AnkusaHookStuck
        # Yours: how long a hook may be tried again. Those of a paused sink count too.
        expr: ankusa_dispatch_oldest_undelivered_age_seconds > 3600
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "a hook of {{ $labels.instance }} has not been delivered for {{ $value | humanizeDuration }}; see ankusa hook waiting" }
      - alert: AnkusaDeadLetters
        expr: increase(ankusa_dispatch_dead_lettered_total[15m]) > 0
        labels: { severity: ticket }
        annotations: { summary: "{{ $labels.instance }} gave deliveries up; see /v1/dlq" }
      - alert: AnkusaBreakerOpen
        # A breaker closes with the next delivery that succeeds: without a hook there is none.
        expr: ankusa_dispatch_breakers_open > 0 and ankusa_queue_pending + ankusa_queue_scheduled + ankusa_queue_inflight > 0
        for: 10m
        labels: { severity: ticket }
        annotations: { summary: "a sink of {{ $labels.instance }} has been failing for ten minutes" }
      - alert: AnkusaHooksUnreadable
        # Those that are due, and those that wait or are dead letters.
        expr: increase(ankusa_dispatch_read_failures_total[15m]) > 0 or increase(ankusa_wal_read_failures_total[15m]) > 0
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} cannot read hooks it keeps; see its log, then ankusa wal verify and ankusa wal repair with the node stopped" }
      - alert: AnkusaIntakeStuck
        expr: ankusa_intake_reconcile_stuck > 0
        labels: { severity: page }
        annotations: { summary: "{{ $value }} hooks of {{ $labels.instance }} are in one of their two places only, past their deadline" }
      - alert: AnkusaIntakeDown
        # More than one intake.probe_ms.
        expr: ankusa_intake_ready == 0
        for: 15s
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} cannot confirm hooks in its intake log and refuses them; /ready says why" }
      - alert: AnkusaNodeSuperseded
        expr: ankusa_intake_superseded == 1
        labels: { severity: page }
        annotations: { summary: "another node has taken over the intake.node_id of {{ $labels.instance }}, which now refuses hooks; stop {{ $labels.instance }}" }
      - alert: AnkusaNodeIdShared
        # The second term covers hooks that were adopted before the first scrape.
        expr: increase(ankusa_intake_adopted_total[15m]) > 0 or (ankusa_intake_adopted_total > 0 unless ankusa_intake_adopted_total offset 15m)
        labels: { severity: ticket }
        annotations: { summary: "{{ $labels.instance }} is delivering hooks of another node with the same intake.node_id; stop the other node. If it never logged intake_superseded, also stop this one and run ankusa recover --from earliest" }
      - alert: AnkusaIntakeLag
        # Three times intake.offset_flush_ms, and the time between two looks.
        expr: ankusa_intake_offset_lag_seconds > 5
        for: 1m
        labels: { severity: ticket }
        annotations: { summary: "the place of {{ $labels.instance }} in its intake log is {{ $value | humanizeDuration }} behind" }
      - alert: AnkusaIntakeRefusing
        # Yours: the share of hooks that may be told to come again.
        expr: sum by (instance) (rate(ankusa_ingest_requests_total{outcome="intake_unavailable"}[5m])) / sum by (instance) (rate(ankusa_ingest_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} refuses {{ $value | humanizePercentage }} of its hooks because of its intake log" }
      - alert: AnkusaIntakeCarried
        # Yours: below intake.reconcile_deadline_ms, so that it comes before a hook is stuck.
        expr: ankusa_intake_reconcile_oldest_age_seconds > 10
        labels: { severity: ticket }
        annotations: { summary: "a hook of {{ $labels.instance }} has been in one of its two places only for {{ $value | humanizeDuration }}" }
      - alert: AnkusaIntakeSlow
        # Yours: what a provider waits for.
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(ankusa_intake_publish_duration_seconds_bucket{outcome="ok"}[5m]))) > 0.25
        for: 10m
        labels: { severity: ticket }
        annotations: { summary: "one in a hundred publishes of {{ $labels.instance }} takes {{ $value | humanizeDuration }}" }
      - alert: AnkusaIntakeThrottled
        expr: ankusa_intake_throttle_seconds > 0
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "a Kafka quota delays publishes of {{ $labels.instance }}; raise the quota" }
      - alert: AnkusaIntakeCertificate
        expr: ankusa_intake_certificate_end_timestamp_seconds > 0 and ankusa_intake_certificate_end_timestamp_seconds < time() + 1209600
        labels: { severity: ticket }
        annotations: { summary: "a certificate of intake.kafka.ssl of {{ $labels.instance }} ends within two weeks" }
      - alert: AnkusaVerifyFailures
        # Yours: a wrong secret shows as all of a source's hooks.
        expr: increase(ankusa_verify_failures_total[15m]) > 100
        labels: { severity: ticket }
        annotations: { summary: "signatures do not verify on {{ $labels.instance }}" }
      - alert: AnkusaDedupeFleetDown
        expr: avg_over_time(ankusa_dedupe_fleet_down[2m]) > 0.5
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} cannot use Redis for dedupe; the log gives the cause" }
      - alert: AnkusaDedupeFleetKeysLost
        expr: increase(ankusa_dedupe_fleet_resets_total[15m]) > 0 or increase(ankusa_dedupe_fleet_dropped_total[15m]) > 0
        labels: { severity: ticket }
        annotations: { summary: "Redis lacks dedupe keys of {{ $labels.instance }}; retries may be delivered twice" }
      - alert: AnkusaDedupeKeyMissing
        expr: increase(ankusa_dedupe_key_missing_total[15m]) > 0
        labels: { severity: ticket }
        annotations: { summary: "requests to {{ $labels.source_id }} on {{ $labels.instance }} have no dedupe key; the log gives the reason" }
      - alert: AnkusaDedupeWindowShort
        expr: min without (core) (ankusa_dedupe_window_seconds) and increase(ankusa_dedupe_evicted_total[15m]) > 0
        labels: { severity: ticket }
        annotations: { summary: "{{ $labels.instance }} keeps dedupe keys for only {{ $value | humanizeDuration }}; raise dedupe.max_keys" }
      - alert: AnkusaCoreStalls
        expr: increase(ankusa_core_reactor_stalls_total[5m]) > 10
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "core {{ $labels.core }} of {{ $labels.instance }} does not get its CPU" }
      - alert: AnkusaBackupFailing
        expr: increase(ankusa_backup_store_failures_total[15m]) > 0
        labels: { severity: ticket }
        annotations: { summary: "{{ $labels.instance }} could not back up to its {{ $labels.store }} store; GET /v1/backups shows the cause" }
      - alert: AnkusaBackupStoreOld
        # Set the threshold to backup.max_age_ms. AnkusaBackupOld fires when every store is old.
        expr: ankusa_backup_store_age_seconds > 3600
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "the newest backup in the {{ $labels.store }} store of {{ $labels.instance }} is {{ $value | humanizeDuration }} old" }
      - alert: AnkusaBackupOld
        # Yours: backup.max_age_ms; under wal.type dual at most half of the topic's retention.
        expr: ankusa_backup_age_seconds > 3600
        for: 5m
        labels: { severity: page }
        annotations: { summary: "the newest backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old" }
      - alert: AnkusaReloadFailed
        expr: ankusa_config_reload_failed == 1
        for: 1m
        labels: { severity: ticket }
        annotations: { summary: "{{ $labels.instance }} refused a reload and runs its old configuration; run ankusa check-config" }
      - alert: AnkusaLogLinesDropped
        expr: increase(ankusa_log_lines_dropped_total[15m]) > 0
        labels: { severity: ticket }
        annotations: { summary: "nobody takes the log of {{ $labels.instance }} fast enough" }
