# One node with the image's demo source. See docs/operate/install.md#containers.
# This file has been parsed by Docker Compose, but not run.
#
#   engine/packaging/image && podman save localhost/ankusa | docker load
#   docker compose -f docs/examples/compose.yml up -d
name: ankusa
services:
  ankusa:
    image: localhost/ankusa
    pull_policy: never
    restart: unless-stopped
    environment:
      ANKUSA_NODE_NAME: edge-1   # backups are found by this name
      ANKUSA_HTTP_IP: 0.0.0.0
    ports:
      - 127.0.0.1:4000:4000      # the demo source is unverified; replace it before you publish the port
    volumes:
      - data:/var/lib/ankusa
      # - ./config:/etc/ankusa:ro   # a directory with your ankusa.yml, readable by user 65532
    read_only: true
    cap_drop: [ALL]
    security_opt:
      - no-new-privileges
    stop_grace_period: 2m
volumes:
  data:
