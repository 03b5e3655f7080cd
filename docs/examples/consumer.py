"""An example consumer: verifies each delivery of an HTTP sink and processes each event once.

Usage: SINK_WHSEC=whsec_... python3 consumer.py [PORT]

It listens on 127.0.0.1 (port 8080 by default) and stores events in ./consumer.db.
"""

import base64
import hashlib
import hmac
import os
import re
import sqlite3
import sys
import time
from contextlib import closing
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DATABASE = "consumer.db"
TOLERANCE_SECONDS = 300
# Must be at least the source's max_body_bytes: a 413 makes the hook a dead letter.
MAX_BODY_BYTES = 64 * 1024 * 1024


def read_signing_key() -> bytes:
    secret = os.environ.get("SINK_WHSEC", "")
    if not re.fullmatch(r"whsec_[A-Za-z0-9+/]{32,}={0,2}", secret):
        sys.exit("SINK_WHSEC must be the sink's secret: whsec_ followed by base64")
    return base64.b64decode(secret.removeprefix("whsec_") + "==")


def is_authentic(signing_key: bytes, headers: Message, body: bytes) -> bool:
    """Checks the Standard Webhooks signature over the body as it was received."""
    timestamp = headers.get("webhook-timestamp", "")
    if not re.fullmatch(r"[0-9]{1,12}", timestamp) or abs(time.time() - int(timestamp)) > TOLERANCE_SECONDS:
        return False
    signed = f"{headers.get('webhook-id', '')}.{timestamp}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(signing_key, signed, hashlib.sha256))
    # During a rotation, the header has one signature for each of the sink's secrets.
    signatures = headers.get("webhook-signature", "").encode().split()
    return any(hmac.compare_digest(signature, expected) for signature in signatures)


def process_once(key: str, body: bytes) -> bool:
    """Processes an event. Returns False if its idempotency key was already processed."""
    with closing(sqlite3.connect(DATABASE)) as database, database:
        insert = database.execute("INSERT INTO events VALUES (?, ?) ON CONFLICT DO NOTHING", (key, body))
        if insert.rowcount == 0:  # noqa: SIM103
            return False
        # Make the application's changes here, so that they commit together with the key.
        return True


class Handler(BaseHTTPRequestHandler):
    signing_key: bytes
    timeout = 30

    # After an exception, the connection closes without a response and the node retries.
    def do_POST(self) -> None:
        length = self.headers.get("content-length", "")
        if not re.fullmatch(r"[0-9]{1,12}", length):
            return self.respond(411, "rejected: no content length")
        if int(length) > MAX_BODY_BYTES:
            return self.respond(413, "rejected: body too large")
        body = self.rfile.read(int(length))
        if not is_authentic(self.signing_key, self.headers, body):
            return self.respond(401, "rejected: invalid signature")
        key = self.headers.get("x-ankusa-idempotency-key")
        if not key:
            return self.respond(400, "rejected: no idempotency key")
        # A duplicate also gets 200. Otherwise the node would send it again.
        self.respond(200, f"processed {key}" if process_once(key, body) else f"duplicate {key}")

    def respond(self, status: int, text: str) -> None:
        print(text, flush=True)
        body = text.encode()
        self.send_response_only(status)
        self.send_header("content-type", "text/plain")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    # The node opens up to dispatch.concurrency connections at once.
    request_queue_size = 128


def main() -> None:
    Handler.signing_key = read_signing_key()
    with closing(sqlite3.connect(DATABASE)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS events (key TEXT PRIMARY KEY, body BLOB NOT NULL)")
    port = int(sys.argv[1]) if len(sys.argv) > 1 else 8080
    with Server(("127.0.0.1", port), Handler) as server:
        print(f"listening on 127.0.0.1:{server.server_port}", flush=True)
        try:
            server.serve_forever()
        except KeyboardInterrupt:
            pass


if __name__ == "__main__":
    main()
