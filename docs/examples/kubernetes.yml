# The configuration of a fleet in dual mode, for the chart. See docs/operate/install.md#kubernetes.
admin: { token: "${ADMIN_TOKEN}" }
wal: { type: dual }
intake:
  type: kafka
  kafka: { brokers: ["kafka-0.kafka:9092", "kafka-1.kafka:9092", "kafka-2.kafka:9092"], compression: lz4 }
backup:
  enabled: true
  max_age_ms: 1h
  signing_key: "${BACKUP_KEY}"
  store:
    type: s3
    s3:
      bucket: example-backups
      region: eu-west-1
      access_key_id: "${S3_KEY_ID}"
      secret_access_key: "${S3_SECRET_KEY}"
fleet: { shared: true }
# A retry that reaches another node is delivered again. `fleet` prevents that, and needs Redis.
dedupe: { scope: node }
sources:
  payments:
    provider: stripe
    secret: "${STRIPE_SECRET}"
    sinks:
      - { name: app, type: http, url: "https://app.example.com/hooks", secret: "${SINK_SECRET}" }
