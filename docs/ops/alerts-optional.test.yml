# Tests of alerts-optional.yml. Run them with drills/packages/alerts.
rule_files: [alerts-optional.yml]
tests:
  - name: each problem begins after 30 minutes
    interval: 1m
    input_series:
      - { series: 'ankusa_ingest_unknown_paths{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_source_backfill_fault{instance="a",source_id="code",fault="failing"}', values: 1x5 0+0x23 1x120 }
      - { series: 'ankusa_config_reload_failed{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_config_restart_needed{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_ingest_certificate_end_timestamp_seconds{instance="a"}', values: 0+0x14 2000000x14 1000000x120 }
      - { series: 'ankusa_intake_certificate_end_timestamp_seconds{instance="a"}', values: 0+0x14 2000000x14 1000000x120 }
      - { series: 'ankusa_archive_failures_total{instance="a"}', values: 0+0x29 1+1x120 }
      - { series: 'ankusa_replay_restored{instance="a"}', values: 0+0x29 1x120 }
      - { series: 'ankusa_quarantine_hooks{instance="a"}', values: 0+0x29 5x120 }
      - { series: 'ankusa_peer_sources_differ{instance="a",peer="c"}', values: 0+0x29 1x120 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 29m, exp_samples: [] }
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 150m
        exp_samples:
          - { value: 1, labels: '{alertname="AnkusaUnknownSource",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaBackfillFault",instance="a",source_id="code",fault="failing"}' }
          - { value: 1, labels: '{alertname="AnkusaReloadFailed",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaRestartNeeded",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIngestCertificate",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaIntakeCertificate",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaArchiveFailing",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaReplayRestored",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaQuarantineNotEmpty",instance="a"}' }
          - { value: 1, labels: '{alertname="AnkusaSourcesDiffer",peer="c"}' }
