# One node for 10,000 hooks of 10 KB a second, with the intake log and the sink on Kafka.
# The values are calculated and not measured. docs/operate/sizing.md has the hardware and the brokers' sizes.
node:
  name: hooks-1
  data_dir: /var/lib/ankusa
  cores: 8                       # the other CPUs run the Kafka client, the archive and backups
http:
  ip: 10.0.2.1
  trusted_proxies: [10.0.2.5]    # the load balancer, which provides TLS
wal:
  type: dual
  max_live_hooks: 50000000       # an hour without the sink is 36 million hooks
dedupe:
  max_keys: 250000000            # six hours are 216 million keys
history:
  max_disk_bytes: 96GiB          # a day is 86 GB
intake:
  type: kafka
  node_id: hooks-1
  topic: ankusa.intake
  max_record_bytes: 26MiB        # the topic's max.message.bytes
  kafka:
    brokers: ["b1:9093", "b2:9093", "b3:9093"]
    compression: lz4
    ssl: true
    sasl: { mechanism: scram_sha_512, username: ankusa, password: "${KAFKA_PASSWORD}" }
backup:
  enabled: true
  max_age_ms: 1h
  bytes_per_s: 256MiB            # a backlog grows by 110 MB a second
  signing_key: "${SIGNING_KEY}"
  store: { type: s3, s3: { bucket: hooks, prefix: prod/backups, region: us-east-1 } }
archive:
  retention_days: 7
  store: { type: s3, s3: { bucket: hooks, prefix: prod/archive, region: us-east-1 } }
sources:
  payments:
    provider: stripe
    secret: "${STRIPE_SECRET}"
    dedupe: { ttl_seconds: 6h }
    sinks:
      - name: app
        type: kafka
        brokers: ["b1:9093", "b2:9093", "b3:9093"]
        topic: payments
        ssl: true
        sasl: { mechanism: scram_sha_512, username: ankusa, password: "${KAFKA_PASSWORD}" }
        message: body
        key_from: body.data.object.id    # spreads the records over the partitions
