# A complete example. `ankusa check-config --config docs/examples/ankusa.yml` accepts it once the
# variables are set; docs/reference/configuration.md lists all keys and their defaults.

node:
  name: edge-1
  data_dir: /var/lib/ankusa
  cores: all                 # or a number, or a list: [2, 3]

log:
  level: info
  format: json

http:
  port: 4000
  ip: 0.0.0.0
  max_body_bytes: 8MB
  limits:
    connections: 20000
    idle_timeout_ms: 75s

admin:
  port: 4002
  ip: 127.0.0.1
  token: "${ADMIN_TOKEN}"    # required unless ip is a loopback address

wal:
  type: disk                 # a 2xx means: durable on this host
  segment_bytes: 128 MiB
  groups_inflight: 2

dispatch:
  concurrency: auto
  retry: { base_ms: 100, max_ms: 300000, max_attempts: 84, jitter: true }

egress:                      # destinations allowed in addition to public HTTPS
  allow: ["10.1.0.0/16", "app.internal"]

sources:
  payments:                  # POST /webhooks/payments
    provider: stripe         # sets the verification and the dedupe key
    # To rotate the secret with an overlap, list two files:
    #   secret: ["${file:/etc/ankusa/stripe.current}", "${file:/etc/ankusa/stripe.previous}"]
    # See docs/operate/routine.md#rotate-a-providers-secret.
    secret: "${STRIPE_WHSEC}"
    verify:                  # overrides single keys of the preset
      tolerance_seconds: 300
    forward_headers: [stripe-signature]
    sinks:
      - name: app
        type: http
        url: "https://app.example/hooks"
        timeout_ms: 5000
        headers: { x-environment: production }
        secret: "${SINK_WHSEC}"
      - { name: copy, type: file, path: /var/lib/ankusa/payments.ndjson }

  code:
    provider: github
    secret: "${GITHUB_SECRET}"
    max_body_bytes: 25MiB
    dedupe: { ttl_seconds: 7d }
    retry: { max_attempts: 20 }
    sinks:
      - { type: http, url: "http://app.internal:8080/code", allow_unsigned: true }

  meters:
    tenant: acme
    verify:
      type: hmac
      secret: "${METER_SECRET}"
      signature_header: x-meter-signature
      timestamp_header: x-meter-timestamp
      signed: "{ts}.{body}"
      hash: sha512
      encoding: base64
    on_verify_failure: accept_flag
    dedupe: { json: reading.id }
    sinks:
      - { type: log, paused: true }
