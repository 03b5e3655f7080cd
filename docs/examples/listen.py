"""Forwards the hooks of a pull sink to a development server, like `ankusa listen`.

Usage: PULL_SECRET=whsec_... python3 listen.py --queue URL --forward-to URL

It needs only Python 3.15.
"""

import argparse
import base64
import hashlib
import hmac
import json
import os
import re
import sys
import threading
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import SplitResult, unquote_plus, urlsplit

CALL_SECONDS = 30
LEASE_SECONDS = 15
# The x-ankusa-* header for each field of the message.
FIELDS = {"source_id": "source", "tenant_id": "tenant", "sha256": "body-sha256"} | {
    name: name.replace("_", "-")
    for name in (
        "id", "idempotency_key", "dedupe_key", "event_type", "replay_id", "received_at", "method", "path", "sub_path", "query", "client_ip",
    )
}


class Refused(Exception):
    """An error that a retry would not repair."""


def parse_url(text: str) -> SplitResult:
    url = urlsplit(text)
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0:
        raise argparse.ArgumentTypeError("expected an http or https URL")
    return url


def parse_target(text: str) -> SplitResult:
    return parse_url(text if re.match(r"\w+://", text) else f"http://{text}")


def parse_timeout(text: str) -> float:
    match = re.fullmatch(r"(\d+)(ms|s|m|h)", text)
    seconds = int(match[1]) * {"ms": 0.001, "s": 1, "m": 60, "h": 3600}[match[2]] if match else 0
    if not 0 < seconds <= 11 * 3600:
        raise argparse.ArgumentTypeError("expected a duration of at most 11h, such as 30s or 10m")
    return seconds


def connect(url: SplitResult) -> HTTPConnection:
    connection = (HTTPSConnection if url.scheme == "https" else HTTPConnection)(url.netloc, timeout=CALL_SECONDS)
    try:
        connection.connect()
    except OSError as error:
        raise OSError(f"{url.netloc} accepts no connections: {error}") from None
    return connection


def post(url: SplitResult, path: str, headers: dict[str, str], body: bytes, timeout: float = CALL_SECONDS, method: str = "POST") -> tuple[int, bytes]:
    valid = {name: value.encode() for name, value in headers.items() if all(c >= " " or c == "\t" for c in value)}
    with closing(connect(url)) as connection:
        connection.sock.settimeout(timeout)
        connection.request(method, path, body, valid)
        response = connection.getresponse()
        return response.status, response.read()


def call(queue: SplitResult, secret: str, action: str, **fields: Any) -> Any:
    """Sends an SQS request with an AWS Signature Version 4."""
    body = json.dumps({"QueueUrl": queue.geturl(), **fields}).encode()
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {"host": queue.netloc, "x-amz-date": now, "x-amz-target": f"AmazonSQS.{action}"}
    names, scope = ";".join(headers), f"{now[:8]}/ankusa/sqs/aws4_request"
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    request = f"POST\n/\n\n{lines}\n{names}\n{hashlib.sha256(body).hexdigest()}"
    tag = f"AWS4{secret}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"]:
        tag = hmac.digest(tag, part.encode(), "sha256")
    headers["authorization"] = f"AWS4-HMAC-SHA256 Credential=listen/{scope}, SignedHeaders={names}, Signature={tag.hex()}"
    status, reply = post(queue, "/", headers | {"content-type": "application/x-amz-json-1.0"}, body)
    if status == 200 and reply.startswith(b"{"):
        return json.loads(reply)
    kind = OSError if status in (408, 429) or status >= 500 else Refused
    raise kind(f"the pull port responds with status {status}: {reply[:300].decode('latin-1')!a}")


def path_of(target: SplitResult, request: Any) -> str:
    """Adds the path and query that the sink has built. The parameters of the target take precedence."""

    def name(pair: str) -> str:
        return re.sub("[. ]", "_", unquote_plus(pair.split("=")[0]).split("[")[0].strip()).lower()

    path = f"{target.path.rstrip('/')}/{request['path'].lstrip('/')}" if request.get("path") else target.path or "/"
    taken = {name(pair) for pair in target.query.split("&") if pair}
    added = [pair for pair in request.get("query", "").split("&") if taken.isdisjoint(map(name, pair.split(";")))]
    query = "&".join(filter(None, [target.query, *added]))
    return path + (query and f"?{query}")


def headers_of(hook: Any, body: bytes, attempt: str, key: bytes) -> dict[str, str]:
    # The node has put the signature of a provider into the message.
    signs = hook.get("request", {}).get("sign_as") != "provider"
    # Some libraries would verify the svix-* headers in place of the new signature.
    replaced = ("svix-id", "svix-timestamp", "svix-signature") if signs else ()
    headers = {name: value for name, value in hook["headers"].items() if name not in replaced}
    headers |= {f"x-ankusa-{name}": str(hook[field]) for field, name in FIELDS.items() if hook.get(field) is not None}
    if hook["verification"]["flagged"]:
        headers["x-ankusa-verification-flagged"] = "true"
    if signs:
        now = str(int(time.time()))
        tag = hmac.digest(key, f"{hook['id']}.{now}.".encode() + body, "sha256")
        headers |= {"webhook-id": hook["id"], "webhook-timestamp": now, "webhook-signature": "v1," + base64.b64encode(tag).decode()}
    return headers | {
        "content-type": hook["content_type"] or "application/octet-stream",
        "x-ankusa-verification": {"ok": "verified", "failed": "flagged"}.get(hook["verification"]["status"], "none"),
        "x-ankusa-attempt": attempt,
        "x-ankusa-hops": str(hook.get("hops", 0) + 1),
    }


def extend_lease(queue: SplitResult, secret: str, receipt: str, done: threading.Event) -> None:
    while not done.wait(LEASE_SECONDS / 3):
        try:
            call(queue, secret, "ChangeMessageVisibility", ReceiptHandle=receipt, VisibilityTimeout=LEASE_SECONDS)
        except (OSError, HTTPException, Refused) as error:
            print(f"cannot extend the lease: {error}", file=sys.stderr)


def forward_next(queue: SplitResult, target: SplitResult, secret: str, key: bytes, timeout: float) -> None:
    # A receive while the target is down would use up the hook's attempts.
    connect(target).close()
    reply = call(queue, secret, "ReceiveMessage", WaitTimeSeconds=20, VisibilityTimeout=LEASE_SECONDS)
    for message in reply.get("Messages", []):
        hook, started = json.loads(message["Body"]), time.monotonic()
        body = base64.b64decode(hook["body_base64"])
        headers = headers_of(hook, body, message["Attributes"]["ApproximateReceiveCount"], key)
        receipt, done = message["ReceiptHandle"], threading.Event()
        threading.Thread(target=extend_lease, args=(queue, secret, receipt, done), daemon=True).start()
        try:
            request = hook.get("request", {})
            status, answer = post(target, path_of(target, request), headers, body, timeout, request.get("method", "POST"))
            result, text = str(status), answer[:1024].decode(errors="replace")
        except (OSError, HTTPException) as error:
            status, result, text = 0, str(error), ""
        done.set()
        took_ms = int((time.monotonic() - started) * 1000)
        response = {"Status": status, "Text": text if status else result, "TimedOut": "timed out" in result}
        try:
            if 200 <= status < 300:
                call(queue, secret, "DeleteMessage", ReceiptHandle=receipt, HandlerResponse=response)
            else:
                call(queue, secret, "ChangeMessageVisibility", ReceiptHandle=receipt, VisibilityTimeout=0, HandlerResponse=response)
        except (OSError, HTTPException, Refused) as error:
            print(f"the hook will be sent again: {error}", file=sys.stderr)
        line = [time.strftime("%H:%M:%SZ", time.gmtime()), hook["id"], hook.get("event_type", "-"), result, f"{took_ms} ms"]
        print(ascii("  ".join([*line, " ".join(text.split())]).rstrip())[1:-1], flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--queue", required=True, type=parse_url, help="https://HOST:PORT/TENANT/SOURCE/SINK")
    parser.add_argument("--forward-to", required=True, type=parse_target, help="the URL that receives the hooks")
    parser.add_argument("--timeout", default="1h", type=parse_timeout, help="how long to wait for the handler (default: 1h)")
    args, secret = parser.parse_args(), os.environ.get("PULL_SECRET", "").strip()
    try:
        key = base64.urlsafe_b64decode(secret.removeprefix("whsec_") + "==")
    except ValueError:
        key = b""
    if not secret:
        sys.exit("set PULL_SECRET to the secret of the pull sink")
    print(f"Forwarding {args.queue.geturl()} to {args.forward_to.netloc}. Press Ctrl-C to stop.", file=sys.stderr)
    last_error = ""
    while True:
        try:
            forward_next(args.queue, args.forward_to, secret, key, args.timeout)
            last_error = ""
        except Refused as error:
            sys.exit(str(error))
        except (OSError, HTTPException) as error:
            if str(error) != last_error:
                print(f"{error}; retrying", file=sys.stderr)
            last_error = str(error)
            time.sleep(1)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
