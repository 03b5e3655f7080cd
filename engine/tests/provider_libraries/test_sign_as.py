"""The providers' own libraries accept hour-old hooks from an HTTP sink, `ankusa listen` and listen.py.

The node receives the hooks under libfaketime with its sinks paused, and is then restarted at the real time.
"""

import json
import os
import queue
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import Adyen.util
import gocardless_pro.webhooks
import linebot.v3
import razorpay
import slack_sdk.signature
import stripe
import svix.webhooks
import twilio.request_validator
from paddle_billing.Notifications import Secret, Verifier

REPOSITORY = Path(__file__).resolve().parents[3]
BINARY = os.environ.get("ANKUSA_BINARY", str(REPOSITORY / "target/debug/ankusa"))
# The faketime command fails if an earlier process with its ID has left a semaphore in /dev/shm.
AN_HOUR_AGO = ["env", "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1", "FAKETIME=-1h", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
# Both are valid as text, hex and base64.
SOURCE_SECRET, SINK_SECRET = "00112233445566778899aabbccddeeff", "ffeeddccbbaa99887766554433221100"
LISTENERS = {"listen": [BINARY, "listen"], "script": [sys.executable, str(REPOSITORY / "docs/examples/listen.py")]}
TIMEOUT_SECONDS = 120


@dataclass
class Request:
    url: str
    headers: Any
    body: bytes


def check_twilio(r: Request, key: str) -> object:
    fields = dict(parse_qsl(r.body.decode())) if "form" in r.headers["content-type"] else r.body.decode()
    return twilio.request_validator.RequestValidator(key).validate(r.url, fields, r.headers["X-Twilio-Signature"])


# A check fails by raising an exception or by returning False.
CHECKS: dict[str, Callable[[Any, str], object]] = {
    "adyen": lambda r, key: bool(Adyen.util.is_valid_hmac_notification(json.loads(r.body), key)),
    "gocardless": lambda r, key: gocardless_pro.webhooks.parse(r.body, key, r.headers["Webhook-Signature"])[0].id,
    "line": lambda r, key: linebot.v3.SignatureValidator(key).validate(r.body.decode(), r.headers["X-Line-Signature"]),
    "paddle": lambda r, key: Verifier(maximum_variance=300).verify(r, Secret(key)),
    "razorpay": lambda r, key: razorpay.Utility().verify_webhook_signature(r.body.decode(), r.headers["X-Razorpay-Signature"], key),
    "slack": lambda r, key: slack_sdk.signature.SignatureVerifier(key).is_valid_request(r.body, dict(r.headers)),
    "stripe": lambda r, key: stripe.Webhook.construct_event(r.body, r.headers["Stripe-Signature"], key),
    "svix": lambda r, key: svix.webhooks.Webhook(key).verify(r.body, dict(r.headers)),
    "twilio": check_twilio,
}
ADYEN_ITEM = {"pspReference": "P1", "amount": {"value": 100, "currency": "EUR"}, "eventCode": "CAPTURE", "success": "true"}
# Further arguments of `send`, for each hook.
HOOKS: dict[str, list[list[str]]] = {
    "adyen": [["--data", json.dumps({"notificationItems": [{"NotificationRequestItem": ADYEN_ITEM}]})]],
    "twilio": [["--data", "To=%2B1+5&Body=gr%C3%B6%C3%9Fe"], ["--data", '{"a": 1}']],
}
RECEIVED: dict[tuple[str, str], queue.Queue[Request]] = {(name, sink): queue.Queue() for name in CHECKS for sink in ["http", *LISTENERS]}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        self.send_response_only(204)
        self.end_headers()
        _, name, sink, _ = self.path.split("/")
        RECEIVED[name, sink].put(Request(f"http://{self.headers['host']}{self.path}", self.headers, body))


def free_ports(count: int) -> list[int]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return [probe.getsockname()[1], *free_ports(count - 1)] if count else []


@contextmanager
def running(*command: str) -> Iterator[None]:
    with subprocess.Popen(command, env=os.environ | {"PULL_SECRET": SINK_SECRET}, stdout=subprocess.PIPE, start_new_session=True) as child:
        try:
            yield
        finally:
            os.killpg(child.pid, signal.SIGTERM)
            child.communicate(timeout=TIMEOUT_SECONDS)


class Libraries(unittest.TestCase):
    def setUp(self) -> None:
        self.server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.addCleanup(self.server.shutdown)
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory(dir=REPOSITORY / "target"))) / "ankusa.yml"
        self.ports = dict(zip(["http", "admin", "pull"], free_ports(3)))

    def url(self, name: str, sink: str) -> str:
        return f"http://127.0.0.1:{self.server.server_port}/{name}/{sink}?a=1"

    def source(self, name: str, paused: bool) -> dict[str, Any]:
        shared = {"sign_as": "provider", "secret": SINK_SECRET, "path_from": '"in"', "query_from": '{"b": 2}', "paused": paused}
        sinks = [{"type": "pull", "name": sink, "signed_url": self.url(name, sink), **shared} for sink in LISTENERS]
        sinks.append({"type": "http", "url": self.url(name, "http"), **shared})
        return {"provider": name, "secret": SOURCE_SECRET, "sinks": sinks, **({"split": True} if name == "gocardless" else {})}

    @contextmanager
    def node(self, clock: list[str], paused: bool) -> Iterator[None]:
        settings = {
            "node": {"data_dir": str(self.file.with_name("data")), "cores": 1},
            "log": {"level": "error"},
            "egress": {"allow_http": True, "allow_private": True},
            "sources": {name: self.source(name, paused) for name in CHECKS},
        }
        self.file.write_text(json.dumps(settings | {name: {"ip": "127.0.0.1", "port": port} for name, port in self.ports.items()}))
        with running(*clock, BINARY, "serve", "--config", str(self.file)):
            wait = ["curl", "-fs", "-o", os.devnull, "--noproxy", "*", "--retry", "60", "--retry-delay", "1", "--retry-all-errors"]
            subprocess.run([*wait, f"http://127.0.0.1:{self.ports['http']}/ready"], check=True, timeout=TIMEOUT_SECONDS)
            yield

    def check(self, name: str, sink: str) -> None:
        for _ in HOOKS.get(name, [[]]):
            request = RECEIVED[name, sink].get(timeout=TIMEOUT_SECONDS)
            with self.subTest(request=request):
                self.assertIn("/in?a=1&b=2", request.url)
                self.assertGreater(time.time() - int(request.headers["x-ankusa-received-at"]) / 1000, 3600)
                self.assertIsNot(CHECKS[name](request, SINK_SECRET), False)
                with self.assertRaises(Exception):  # noqa: B017 Each library has its own error.
                    self.assertIsNot(CHECKS[name](request, SOURCE_SECRET), False)

    def test_hooks_that_are_an_hour_old_are_accepted(self) -> None:
        with self.node(AN_HOUR_AGO, paused=True):
            for name in CHECKS:
                for arguments in HOOKS.get(name, [[]]):
                    subprocess.check_output([*AN_HOUR_AGO, BINARY, "send", "--config", str(self.file), "--source", name, *arguments])
        with self.node([], paused=False):
            for name in CHECKS:
                self.check(name, "http")
                for sink, command in LISTENERS.items():
                    url = f"http://127.0.0.1:{self.ports['pull']}/default/{name}/{sink}"
                    with running(*command, "--queue", url, "--forward-to", self.url(name, sink)):
                        self.check(name, sink)
