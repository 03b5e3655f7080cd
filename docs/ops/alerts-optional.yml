# Optional alerts for ten problems that AnkusaProblem in alerts.yml also reports. Load this file as well if your routes or
# silences use these names. Both alerts then fire.
groups:
  - name: ankusa-optional
    rules:
      - alert: AnkusaIngestCertificate
        expr: ankusa_ingest_certificate_end_timestamp_seconds > 0 and ankusa_ingest_certificate_end_timestamp_seconds < time() + 1209600
        labels: { severity: ticket }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires within two weeks. Renew http.tls.cert and check the log for reload errors."
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaIntakeCertificate
        expr: ankusa_intake_certificate_end_timestamp_seconds > 0 and ankusa_intake_certificate_end_timestamp_seconds < time() + 1209600
        labels: { severity: ticket }
        annotations:
          summary: "a certificate of the intake log client of {{ $labels.instance }} expires within two weeks; renew it"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaQuarantineNotEmpty
        expr: ankusa_quarantine_hooks > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} hooks in quarantine; release or purge them before they expire"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaReplayRestored
        expr: ankusa_replay_restored > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a restore paused a replay job on {{ $labels.instance }}; resume or cancel it"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaUnknownSource
        expr: ankusa_ingest_unknown_paths == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} answers hooks with 404; ankusa status names the path"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaBackfillFault
        # A failed run is repeated within a minute, so a short outage of GitHub does not fire.
        expr: ankusa_source_backfill_fault == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "the backfill of source {{ $labels.source_id }} on {{ $labels.instance }} may leave events missing ({{ $labels.fault }}); see ankusa status"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaArchiveFailing
        expr: increase(ankusa_archive_failures_total[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot write to its archive; the log shows the cause"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaReloadFailed
        expr: ankusa_config_reload_failed == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} refused a reload and runs its old configuration; run ankusa check-config"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaRestartNeeded
        expr: ankusa_config_restart_needed == 1
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has configuration changes that need a restart; run ankusa status"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
      - alert: AnkusaSourcesDiffer
        expr: max by (job, peer) (ankusa_peer_sources_differ) == 1
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "the configuration file of node {{ $labels.peer }} has other sources than most nodes'"
          runbook: "docs/operate/monitoring.md#ankusaproblem"
