"""A node in dual mode on a loop device, with steady traffic, two handlers and a Prometheus that scrapes it."""

import http.client
import json
import os
import socket
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
BROKERS = "127.0.0.1:19091,127.0.0.1:19092,127.0.0.1:19093"
SINKS = ("billing", "mail")
CONNECTIONS = 16
PAUSE_SECONDS = 0.3


@dataclass(frozen=True)
class Sample:
    labels: dict[str, str]
    value: float


@dataclass(frozen=True)
class Rig:
    node: subprocess.Popen[bytes]
    volume: Path
    prometheus_port: int
    sinks_running: dict[str, threading.Event]
    """A sink's handler answers only while its event is set."""

    def query(self, expression: str) -> list[Sample]:
        """The result of an instant query, highest value first."""
        status, body = request(self.prometheus_port, "GET", "/api/v1/query?" + urllib.parse.urlencode({"query": expression}))
        assert status == 200, f"Prometheus refused {expression}: {body}"
        samples = [Sample(row["metric"], float(row["value"][1])) for row in json.loads(body)["data"]["result"]]
        return sorted(samples, key=lambda sample: sample.value, reverse=True)


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=120, stdout=subprocess.DEVNULL)


def kafka(*arguments: str) -> None:
    run(REPOSITORY / "drills/kafka", *arguments)


def request(port: int, method: str, path: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextmanager
def server(command: list[str | Path], port: int, ready_path: str, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 90
        while True:
            with suppress(ConnectionError):
                if request(port, "GET", ready_path)[0] == 200:
                    break
            assert process.poll() is None and time.monotonic() < deadline, f"{command[0]} did not start:\n{log.read_text()}"
            time.sleep(0.2)
        yield process
    finally:
        process.kill()
        process.wait()


@contextmanager
def volume(directory: Path) -> Iterator[Path]:
    image, mount_point = directory / "volume.img", directory / "volume"
    mount_point.mkdir()
    run("mkfs.ext4", "-q", image, "2G")
    run("mount", "-o", "loop", image, mount_point)
    try:
        yield mount_point
    finally:
        run("umount", "--lazy", mount_point)


@contextmanager
def handlers(running: dict[str, threading.Event]) -> Iterator[int]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["content-length"]))
            running[self.path.removeprefix("/")].wait()
            self.send_response_only(204)
            self.end_headers()

    class Server(ThreadingHTTPServer):
        request_queue_size = 256

    with Server(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield listener.server_address[1]
        finally:
            listener.shutdown()


@contextmanager
def repeated(step: Callable[[], None], threads: int = 1) -> Iterator[None]:
    """Calls `step` again and again in the background, and raises its first error at the end."""
    is_over = threading.Event()
    errors: list[Exception] = []

    def repeat() -> None:
        try:
            while not is_over.is_set():
                step()
        except (OSError, AssertionError, subprocess.SubprocessError, http.client.HTTPException) as error:
            errors.append(error)

    workers = [threading.Thread(target=repeat) for _ in range(threads)]
    for worker in workers:
        worker.start()
    try:
        yield
    finally:
        is_over.set()
        for worker in workers:
            worker.join()
    if errors:
        raise errors[0]


def node_config(data: Path, directory: Path, topic: str, ports: dict[str, int]) -> dict[str, object]:
    sinks = [{"name": name, "type": "http", "url": f"http://127.0.0.1:{ports['handlers']}/{name}", "allow_unsigned": True} for name in SINKS]
    backups = directory / "backups"
    backups.mkdir()
    return {
        "node": {"data_dir": str(data), "cores": 2},
        "http": {"ip": "127.0.0.1", "port": ports["ingest"]},
        "egress": {"allow": ["127.0.0.1"]},
        "admin": {"port": ports["admin"]},
        "wal": {"type": "dual", "segment_bytes": "16MiB", "min_free_bytes": "64MiB"},
        "intake": {"type": "kafka", "node_id": "stalls", "topic": topic, "kafka": {"brokers": BROKERS.split(",")}},
        "backup": {"enabled": True, "max_age_ms": "1h", "store": {"type": "local", "root": str(backups)}, "signing_key": os.urandom(32).hex()},
        "sources": {"payments": {"verify": {"type": "none"}, "sinks": sinks}},
    }


@contextmanager
def start(binary: Path, directory: Path) -> Iterator[Rig]:
    """Needs root, and the brokers of `drills/kafka up`."""
    topic = f"stalls-{os.getpid()}"
    running = {name: threading.Event() for name in SINKS}
    for event in running.values():
        event.set()
    with ExitStack() as stack:
        kafka("topic", "create", topic, "2")
        stack.callback(kafka, "topic", "delete", topic)
        mount_point = stack.enter_context(volume(directory))
        ports = {"handlers": stack.enter_context(handlers(running))}
        ports |= zip(("ingest", "admin", "prometheus"), free_ports(3), strict=True)

        node_file = directory / "ankusa.yml"
        node_file.write_text(json.dumps(node_config(mount_point / "data", directory, topic, ports)))
        node = stack.enter_context(server([binary, "serve", "--config", node_file], ports["ingest"], "/ready", directory / "node.log"))

        prometheus_file = directory / "prometheus.yml"
        job = {"job_name": "ankusa", "scrape_interval": "2s", "static_configs": [{"targets": [f"127.0.0.1:{ports['admin']}"]}]}
        prometheus_file.write_text(json.dumps({"scrape_configs": [job]}))
        prometheus: list[str | Path] = [
            "prometheus",
            f"--config.file={prometheus_file}",
            f"--storage.tsdb.path={directory / 'prometheus'}",
            f"--web.listen-address=127.0.0.1:{ports['prometheus']}",
        ]
        stack.enter_context(server(prometheus, ports["prometheus"], "/-/ready", directory / "prometheus.log"))

        def send_hook() -> None:
            # Each hook has a new connection, so that both cores get some.
            status, body = request(ports["ingest"], "POST", "/webhooks/payments")
            assert status == 201, f"the node refused a hook with {status}: {body}"
            time.sleep(PAUSE_SECONDS)

        stack.enter_context(repeated(send_hook, CONNECTIONS))
        yield Rig(node, mount_point, ports["prometheus"], running)
