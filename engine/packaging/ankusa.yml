# The initial configuration of an installed node. Check changes with `ankusa check-config`.
# `ankusa config-reference` lists all keys. Set each ${NAME} in /etc/ankusa/ankusa.env.

node:
  data_dir: /var/lib/ankusa
  cores: 2                   # each core needs disk space: see docs/operate/sizing.md

http:
  ip: 127.0.0.1              # remove the demo source before you listen on 0.0.0.0
  port: 4000

dispatch:
  concurrency: auto          # follows each consumer's response time

sources:
  demo:                      # POST /webhooks/demo
    verify: { type: none }
    sinks:
      - { type: file, path: /var/lib/ankusa/demo.ndjson }

  # payments:
  #   provider: stripe
  #   secret: "${STRIPE_WHSEC}"
  #   sinks:
  #     - { name: app, type: http, url: "https://app.example.com/hooks", secret: "${SINK_WHSEC}" }
