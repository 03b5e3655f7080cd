# Dual mode on one machine, for the README. ./demo/bucket stands in for storage that survives the host.
# For production, run `ankusa init --dual`.
node: { data_dir: ./demo/data, cores: 1 }
log: { level: error } # `info` shows the recovery, and warns that this file is unfit for production
http: { ip: 127.0.0.1 }
wal: { type: dual, segment_bytes: 16MiB, allow_unsafe_filesystem: true }
intake: { type: bucket, node_id: demo }
backup:
  enabled: true
  wait_for_owner: false # the default waits 15 seconds for a sign of life from the lost host
  max_age_ms: 1h
  store: { type: local, root: ./demo/bucket }
  signing_key: only-for-the-demonstration
sources:
  demo:
    verify: { type: none }
    sinks:
      - { type: file, path: ./demo/delivered.ndjson, paused: "${PAUSED:-false}" }
