# Dual mode on the three brokers of `drills/kafka`: an acked hook is on this disk and on at least two
# brokers. For testing only: everything runs on one host. For production, see docs/operate/kafka.md.
node: { data_dir: ./data-dual }
http: { ip: 127.0.0.1 }
wal: { type: dual }
intake:
  type: kafka            # ANKUSA_INTAKE_TYPE=memory: no brokers, a log in ./data-dual.intake
  node_id: try-1         # stays the same when the host is replaced
  kafka: { brokers: ["127.0.0.1:19091", "127.0.0.1:19092", "127.0.0.1:19093"], compression: lz4 }
backup:
  enabled: true
  max_age_ms: 1h         # topic retention must be at least twice this
  store: { type: local, root: ./data-dual.backup }
  signing_key: only-for-the-try-out
sources:
  demo:
    verify: { type: none }
    dedupe: { header: X-Event-Id }
    sinks: [ { name: file, type: file, path: ./delivered.ndjson } ]
