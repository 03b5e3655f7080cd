# Prometheus alert rules. docs/operate/monitoring.md has the scrape configuration and the steps for each alert.
# A runbook is a path in the repository, or below share/doc/ankusa in an installation.
groups:
  - name: ankusa
    rules:
      - alert: AnkusaAbsent
        expr: absent(ankusa_core_busy_ratio)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Prometheus is not scraping any ankusa node; check the service and the admin port"
          runbook: "docs/operate/monitoring.md#ankusaabsent-ankusanodedown"
      - alert: AnkusaNodeDown
        # Needs a scrape job named ankusa.
        expr: up{job="ankusa"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}; check the service and the admin port"
          runbook: "docs/operate/monitoring.md#ankusaabsent-ankusanodedown"
      - alert: AnkusaNotReady
        # Needs a blackbox exporter job named ankusa-ready that probes /ready.
        expr: probe_success{job="ankusa-ready"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is not ready; /ready on the admin port gives the cause"
          runbook: "docs/operate/monitoring.md#ankusanotready"
      - alert: AnkusaProblem
        # Every problem of ankusa status, except those that have their own rule or are usually intended.
        expr: |
          sum without (severity) (ankusa_problems{
            code!~"not_ready|disk_low|archive_behind|hooks_.*|(store|backup|settings|fleet)_.*|intake_(stuck|unavailable)|peer_(silent|rescue_(paused|incomplete|running))",
            code!~"verification_failing|provider_unavailable|quarantine_refusing|source_silent|dedupe_(key_missing|key_stopped|mismatch|url_changes|window_short)|backfill_rate_limited",
            code!~"sink_(failing|paused)|dead_letters|backlog_old"})
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}; ankusa status gives the next step"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaStoreFenced
        expr: increase(ankusa_wal_fences_total[5m]) > 0
        labels: { severity: page }
        annotations:
          summary: "a write or sync failed on {{ $labels.instance }}; check its disk and kernel log"
          runbook: "docs/operate/monitoring.md#ankusastorefenced"
      - alert: AnkusaStoreUnavailable
        expr: sum by (instance) (increase(ankusa_ingest_requests_total{outcome=~"store_unavailable|store_full"}[5m])) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is rejecting hooks because its store is full or cannot write; check /ready"
          runbook: "docs/operate/monitoring.md#ankusastoreunavailable"
      - alert: AnkusaShedding
        expr: increase(ankusa_load_shed_total[5m]) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejecting hooks; check disk latency and CPU"
          runbook: "docs/operate/monitoring.md#ankusashedding"
      - alert: AnkusaDiskSoonFull
        # Adjust the margin of 5 GB to your ingest rate.
        expr: ankusa_store_free_bytes < ankusa_store_min_free_bytes + 5e9 unless ankusa_store_slots == 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanize1024 }}B free for the store of {{ $labels.instance }}"
          runbook: "docs/operate/monitoring.md#ankusadisksoonfull"
      - alert: AnkusaDeliveriesLate
        # Set the threshold to your delivery latency objective.
        expr: ankusa_sink_oldest_due_age_seconds > 300
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a delivery to sink {{ $labels.source_id }}/{{ $labels.sink }} on {{ $labels.instance }} has been due for {{ $value | humanizeDuration }}"
          runbook: "docs/operate/monitoring.md#ankusadeliverieslate-ankusahookstuck"
      - alert: AnkusaHookStuck
        # Set the threshold to the longest acceptable delay. Hooks of paused sinks are included.
        expr: ankusa_sink_oldest_undelivered_age_seconds > 3600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a hook for sink {{ $labels.source_id }}/{{ $labels.sink }} on {{ $labels.instance }} has not been delivered for {{ $value | humanizeDuration }}; see ankusa hook waiting"
          runbook: "docs/operate/monitoring.md#ankusadeliverieslate-ankusahookstuck"
      - alert: AnkusaDeadLetters
        # Fires until the dead letters are replayed or purged.
        expr: ankusa_sink_dead_letters > 0
        labels: { severity: ticket }
        annotations:
          summary: "sink {{ $labels.source_id }}/{{ $labels.sink }} on {{ $labels.instance }} has {{ $value | humanize }} dead letters; see ankusa dlq list"
          runbook: "docs/operate/monitoring.md#ankusadeadletters"
      - alert: AnkusaBreakerOpen
        # A breaker stays open until a delivery succeeds, so the rule also requires waiting hooks.
        expr: ankusa_sink_breaker_open == 1 and ankusa_sink_backlog > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "sink {{ $labels.source_id }}/{{ $labels.sink }} on {{ $labels.instance }} has been failing for ten minutes; see ankusa status"
          runbook: "docs/operate/monitoring.md#ankusabreakeropen"
      - alert: AnkusaHooksUnreadable
        # Covers reads for delivery and for relocation.
        expr: increase(ankusa_dispatch_read_failures_total[15m]) > 0 or increase(ankusa_wal_read_failures_total[15m]) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot read stored hooks; check its log, then stop it and run ankusa wal verify"
          runbook: "docs/operate/monitoring.md#ankusahooksunreadable"
      - alert: AnkusaIntakeStuck
        expr: ankusa_intake_reconcile_stuck > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} hooks of {{ $labels.instance }} are still missing from the disk or the intake log; the node's log gives the cause"
          runbook: "docs/operate/monitoring.md#ankusaintakecarried-ankusaintakestuck"
      - alert: AnkusaIntakeDown
        # Keep `for` longer than intake.probe_ms.
        expr: ankusa_intake_ready == 0
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot use its intake log; /ready gives the cause"
          runbook: "docs/operate/monitoring.md#ankusaintakedown-ankusaintakerefusing"
      - alert: AnkusaNodeSuperseded
        expr: ankusa_intake_superseded == 1
        labels: { severity: page }
        annotations:
          summary: "another node has taken over the intake.node_id of {{ $labels.instance }}, which now refuses hooks; stop {{ $labels.instance }}"
          runbook: "docs/operate/monitoring.md#ankusanodesuperseded-ankusanodeidshared"
      - alert: AnkusaNodeIdShared
        # The second term covers hooks that were adopted before the first scrape.
        expr: increase(ankusa_intake_adopted_total[15m]) > 0 or (ankusa_intake_adopted_total > 0 unless ankusa_intake_adopted_total offset 15m)
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is delivering hooks of another node with the same intake.node_id; stop the other node. If it never logged intake_superseded, also stop this one and run ankusa recover --from earliest"
          runbook: "docs/operate/monitoring.md#ankusanodesuperseded-ankusanodeidshared"
      - alert: AnkusaIntakeLag
        # Three times intake.offset_flush_ms, plus a margin for sampling.
        expr: ankusa_intake_offset_lag_seconds > 5
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the stored intake log offset of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind; check /v1/wal"
          runbook: "docs/operate/monitoring.md#ankusaintakelag"
      - alert: AnkusaIntakeRefusing
        # Set the threshold to the acceptable fraction of 503 responses.
        expr: sum by (instance) (rate(ankusa_ingest_requests_total{outcome="intake_unavailable"}[5m])) / sum by (instance) (rate(ankusa_ingest_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanizePercentage }} of its hooks because of its intake log"
          runbook: "docs/operate/monitoring.md#ankusaintakedown-ankusaintakerefusing"
      - alert: AnkusaIntakeCarried
        # Keep the threshold below intake.reconcile_deadline_ms, so that this fires before AnkusaIntakeStuck.
        expr: ankusa_intake_reconcile_oldest_age_seconds > 10
        labels: { severity: ticket }
        annotations:
          summary: "a hook of {{ $labels.instance }} has been missing from the disk or the intake log for {{ $value | humanizeDuration }}"
          runbook: "docs/operate/monitoring.md#ankusaintakecarried-ankusaintakestuck"
      - alert: AnkusaIntakeSlow
        # Keep the threshold well below the timeouts of your providers.
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(ankusa_intake_publish_duration_seconds_bucket{outcome="ok"}[5m]))) > 0.25
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "p99 publish latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}; check the brokers"
          runbook: "docs/operate/monitoring.md#ankusaintakeslow-ankusaintakethrottled"
      - alert: AnkusaIntakeThrottled
        expr: ankusa_intake_throttle_seconds > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a Kafka quota delays publishes of {{ $labels.instance }}; raise the quota"
          runbook: "docs/operate/monitoring.md#ankusaintakeslow-ankusaintakethrottled"
      - alert: AnkusaQuarantineRefusing
        expr: sum by (instance, source_id) (increase(ankusa_ingest_requests_total{outcome=~"quarantine_full|quarantine_rate_limited"}[5m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the quarantine of {{ $labels.instance }} refuses hooks of source {{ $labels.source_id }}"
          runbook: "docs/operate/monitoring.md#ankusaquarantinerefusing"
      - alert: AnkusaHooksMayBeLost
        expr: time() - (ankusa_possible_loss_timestamp_seconds > 0) < 24 * 3600
        labels: { severity: ticket }
        annotations:
          summary: "acknowledged hooks of {{ $labels.instance }} may be lost; ask the providers to resend"
          runbook: "docs/operate/monitoring.md#ankusahooksmaybelost"
      - alert: AnkusaVerifyFailures
        # Over 10% of a source's requests and at least 3, or over 100 in 15 minutes. Lower the 3 if a source gets few hooks.
        expr: |
          (increase(ankusa_source_verify_failures_total[30m]) >= 3)
            / sum without (outcome) (increase(ankusa_ingest_requests_total[30m])) > 0.1
          or
          (increase(ankusa_source_verify_failures_total[15m]) > 100)
            / sum without (outcome) (increase(ankusa_ingest_requests_total[15m]))
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.source_id }} on {{ $labels.instance }} fail verification; the log gives the reason"
          runbook: "docs/operate/monitoring.md#ankusaverifyfailures"
      - alert: AnkusaSourceRefusing
        # Follows the problems of ankusa status, which ignores stray requests.
        expr: ankusa_source_refusing == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "source {{ $labels.source_id }} on {{ $labels.instance }} refuses hooks ({{ $labels.cause }}); see ankusa status"
          runbook: "docs/operate/monitoring.md#ankusasourcerefusing"
      - alert: AnkusaSourceSilent
        # A source must be silent on every node. The label other can stand for different sources on each.
        expr: min without (instance) (ankusa_source_silent{source_id!="other"}) == 1 or ankusa_source_silent{source_id="other"} == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "source {{ $labels.source_id }} has received no hook within its expect_every_ms; check the endpoint at the provider"
          runbook: "docs/operate/monitoring.md#ankusasourcesilent"
      - alert: AnkusaDedupeFleetDown
        expr: avg_over_time(ankusa_dedupe_fleet_down[2m]) > 0.5
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot use Redis for dedupe; the log gives the cause"
          runbook: "docs/operate/monitoring.md#ankusadedupefleetdown"
      - alert: AnkusaLifecycleBacklog
        expr: ankusa_lifecycle_pending_events > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot deliver its lifecycle events; the log gives the sink and cause"
          runbook: "docs/operate/monitoring.md#ankusalifecyclebacklog"
      - alert: AnkusaDedupeFleetKeysLost
        expr: increase(ankusa_dedupe_fleet_resets_total[15m]) > 0 or increase(ankusa_dedupe_fleet_dropped_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "Redis lacks dedupe keys of {{ $labels.instance }}; retries may be delivered twice"
          runbook: "docs/operate/monitoring.md#ankusadedupefleetkeyslost"
      - alert: AnkusaDedupeMismatch
        expr: increase(ankusa_source_dedupe_mismatches_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.source_id }} on {{ $labels.instance }} got requests with a known dedupe key and another body or URL, which it does not deliver; see `ankusa status`"
          runbook: "docs/operate/monitoring.md#ankusadedupemismatch"
      - alert: AnkusaDedupeKeyMissing
        expr: increase(ankusa_dedupe_key_missing_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "requests to {{ $labels.source_id }} on {{ $labels.instance }} have no dedupe key; the log gives the reason"
          runbook: "docs/operate/monitoring.md#ankusadedupekeymissing"
      - alert: AnkusaDedupeWindowShort
        expr: min without (core) (ankusa_dedupe_window_seconds) and increase(ankusa_dedupe_evicted_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} keeps dedupe keys for only {{ $value | humanizeDuration }}; raise dedupe.max_keys"
          runbook: "docs/operate/monitoring.md#ankusadedupewindowshort"
      - alert: AnkusaCoreStalls
        expr: increase(ankusa_core_reactor_stalls_total[5m]) > 10
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "core {{ $labels.core }} of {{ $labels.instance }} is stalling; check for CPU contention or throttling"
          runbook: "docs/operate/monitoring.md#ankusacorestalls"
      - alert: AnkusaArchiveBehind
        expr: ankusa_archive_oldest_pending_seconds > 900
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "a hook on {{ $labels.instance }} has waited {{ $value | humanizeDuration }} for the archive"
          runbook: "docs/operate/monitoring.md#ankusaarchivebehind"
      - alert: AnkusaBackupFailing
        expr: increase(ankusa_backup_store_failures_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} could not back up to its {{ $labels.store }} store; GET /v1/backups shows the cause"
          runbook: "docs/operate/monitoring.md#ankusabackupfailing-ankusabackupstoreold-ankusabackupold"
      - alert: AnkusaBackupStoreOld
        # Set the threshold to backup.max_age_ms. AnkusaBackupOld fires when every store is old.
        expr: ankusa_backup_store_age_seconds > 3600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the newest backup in the {{ $labels.store }} store of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          runbook: "docs/operate/monitoring.md#ankusabackupfailing-ankusabackupstoreold-ankusabackupold"
      - alert: AnkusaBackupOld
        # Set the threshold to backup.max_age_ms; in dual mode, at most half of the log's retention.
        expr: ankusa_backup_age_seconds > 3600
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the newest backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          runbook: "docs/operate/monitoring.md#ankusabackupfailing-ankusabackupstoreold-ankusabackupold"
      - alert: AnkusaReplacementUnsafe
        expr: ankusa_config_replacement_unsafe == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "a replacement for {{ $labels.instance }} would miss hooks, because the node does not use the backup or intake settings in its file; restart it"
          runbook: "docs/operate/monitoring.md#ankusareplacementunsafe"
      - alert: AnkusaLogLinesDropped
        expr: increase(ankusa_log_lines_dropped_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines; check the log collector"
          runbook: "docs/operate/monitoring.md#ankusaloglinesdropped"
  - name: ankusa-fleet
    rules:
      - alert: AnkusaPeerSilent
        expr: max by (job, peer) (ankusa_peer_undelivered_hooks)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "node {{ $labels.peer }} is silent, and last reported {{ $value }} undelivered hooks"
          runbook: "docs/operate/monitoring.md#ankusapeersilent-ankusapeerdeadline"
      - alert: AnkusaPeerDeadline
        expr: min by (job, peer) (ankusa_peer_log_deadline_timestamp_seconds) < time() + 6 * 3600
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "node {{ $labels.peer }} is not rescued, and the intake log covers it only until {{ $value | humanizeTimestamp }}"
          runbook: "docs/operate/monitoring.md#ankusapeersilent-ankusapeerdeadline"
      - alert: AnkusaRescueFailed
        expr: max by (job, peer) (ankusa_peer_rescue_failed) == 1
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "the rescue of node {{ $labels.peer }} is paused or incomplete; run ankusa status"
          runbook: "docs/operate/monitoring.md#ankusarescuefailed"
      - alert: AnkusaSettingsFault
        expr: ankusa_settings_fault == 1
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} may have outdated sources, limits or pauses; run ankusa status"
          runbook: "docs/operate/monitoring.md#ankusasettingsfault"
