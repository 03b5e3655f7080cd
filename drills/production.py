#!/usr/bin/env python3
"""Follows docs/operate/production.md, and sends hooks through restarts and a host loss.

`drills/install production` runs it in a container's network, which has only loopback. The argument
is the process ID of the container's systemd.
"""

import hmac
import os
import re
import select
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DOMAIN = "hooks.example.com"
SECRET = 'whsec_0123456789$"\\abcdef'
ANSWERS = {"NOTIFY_URL": "http://127.0.0.1:8080/chat", "AWS_ACCESS_KEY_ID": "drill"}
SERVERS = " --endpoint http://127.0.0.1:9000 --acme-directory https://127.0.0.1:14000/dir --acme-ca ca.pem"
RATE = 100
CURL = "curl -fsS --retry 60 --retry-delay 1 --retry-all-errors"

received: set[bytes] = set()
acknowledged: set[bytes] = set()
idle: list[HTTPConnection] = []
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


class Consumer(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        received.add(self.rfile.read(int(self.headers["content-length"])))
        self.send_response_only(204)
        self.end_headers()


def run(command: str, *expected: str, code: int = 0) -> str:
    """Runs a command on a terminal in the container, and answers its prompts."""
    print("$", command, flush=True)
    terminal, device = os.openpty()
    shell = ["nsenter", "--target", sys.argv[1], "--all", "timeout", "600", "sh", "-ec", f"cd /root; {command}"]
    child = subprocess.Popen(shell, stdin=device, stdout=device, stderr=device, env={"PATH": "/usr/sbin:/usr/bin", "TERM": "dumb"}, start_new_session=True)
    os.close(device)
    output = ""
    # Reading fails when the command has closed the terminal.
    with suppress(OSError):
        while chunk := os.read(terminal, 4096):
            output += chunk.decode(errors="replace")
            if prompt := re.search(r"Enter (\w+).*: \Z", output):
                os.write(terminal, f"{ANSWERS.get(prompt[1], SECRET)}\n".encode())
    os.close(terminal)
    print(output, end="", flush=True)
    assert child.wait() == code and SECRET not in output
    assert all(part in output for part in expected), expected
    return output


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def start_servers(stack: ExitStack) -> None:
    new = "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=pebble -keyout ca.key -out ca.pem 2>/dev/null"
    run(f"{new} -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE")
    Path("pebble.json").write_text("""{"pebble": {"listenAddress": "127.0.0.1:14000", "tlsPort": 443,
        "managementListenAddress": "127.0.0.1:15000", "certificate": "root/root/ca.pem", "privateKey": "root/root/ca.key"}}""")
    os.makedirs("minio/hooks")
    os.environ.update(MINIO_ROOT_USER="drill", MINIO_ROOT_PASSWORD=SECRET, MINIO_UPDATE="off", PEBBLE_VA_NOSLEEP="1")
    for line in [
        "minio server --quiet --address 127.0.0.1:9000 --certs-dir certs minio",
        "pebble-challtestsrv -defaultIPv4= -defaultIPv6=",
        "pebble -config pebble.json -dnsserver 127.0.0.1:8053",
    ]:
        stack.callback(subprocess.Popen(line.split(), stdout=subprocess.DEVNULL).kill)
    run(f"""{CURL} 127.0.0.1:8055/add-a -d '{{"host": "{DOMAIN}", "addresses": ["127.0.0.1"]}}'""")
    run(f"{CURL} 127.0.0.1:9000/minio/health/cluster")
    run(f"{CURL} --cacert ca.pem https://127.0.0.1:15000/roots/0 -o issuer.pem")
    tls.load_verify_locations("root/root/issuer.pem")
    ThreadingHTTPServer.request_queue_size = 1024
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 8080), Consumer).serve_forever, daemon=True).start()


def connect(reuses: bool) -> HTTPConnection:
    """Like any connection pool, skips the connections that the server has closed."""
    with suppress(IndexError):
        while reuses:
            connection = idle.pop()
            poll = select.poll()
            poll.register(connection.sock, select.POLLIN)
            if not poll.poll(0):
                return connection
    connection = HTTPConnection(DOMAIN)
    connection.sock = tls.wrap_socket(socket.create_connection(("127.0.0.1", 443), 30), server_hostname=DOMAIN)
    return connection


def post(reuses: bool) -> float:
    """Sends a new hook once, and returns the response time."""
    start = time.time()
    body = b'{"id":"evt_%s"}' % os.urandom(8).hex().encode()
    signature = hmac.new(SECRET.encode(), b"%d.%s" % (start, body), "sha256").hexdigest()
    connection = connect(reuses)
    connection.request("POST", "/webhooks/payments", body, {"stripe-signature": f"t={int(start)},v1={signature}"})
    response = connection.getresponse()
    text = response.read()
    assert response.status < 300, (response.status, text)
    acknowledged.add(body)
    if reuses and connection.sock:
        idle.append(connection)
    return time.time() - start


@contextmanager
def traffic() -> Iterator[None]:
    """Sends at a fixed rate, whatever the response time. Every other hook has a new connection."""
    posts: list[Future[float]] = []
    stop = threading.Event()
    start = time.monotonic()

    def schedule() -> None:
        while not stop.wait(start + len(posts) / RATE - time.monotonic()):
            posts.append(pool.submit(post, len(posts) % 2 == 0))

    with ThreadPoolExecutor(30 * RATE) as pool:
        pool.submit(schedule)
        try:
            yield
        finally:
            stop.set()
    refused = [f"at {number / RATE} s: {sent.exception()!r}" for number, sent in enumerate(posts) if sent.exception()]
    assert not refused, f"{len(refused)} of {len(posts)} hooks were refused: {refused[:: len(refused) // 20 + 1]}"
    print(f"ok: {len(posts)} hooks accepted; the slowest took {max(sent.result() for sent in posts):.1f} s")


def check_mistakes(init: str) -> None:
    with socket.create_server(("127.0.0.1", 443)):
        run(init, "port 443", "ss -ltnp", code=1)
    run("umask 077; openssl rand -base64 32 >/etc/ankusa/ankusa.signing-key")
    run(init, "signing-key: Permission denied", "chgrp ankusa", code=1)
    run("rm /etc/ankusa/ankusa.signing-key")
    run(init.replace("s3://hooks", "s3://absent"), "nothing was changed", "absent", code=1)
    assert run("dpkg --verify ankusa; ls /etc/ankusa").split() == ["ankusa.env", "ankusa.yml"]
    run("ANKUSA_HTTP_TLS_CERT=/root/ca.pem ANKUSA_HTTP_TLS_KEY=/root/ca.key ankusa check-config", "chmod 640", "https://", code=78)
    run(init.replace(DOMAIN, "typo.example.com"), "no certificate for typo.example.com", "point to this host", code=1)
    run("echo '# edited' >>/etc/ankusa/ankusa.yml")
    run(init, "is edited", code=1)
    run("sed -i '$d' /etc/ankusa/ankusa.yml")


def follow_page() -> None:
    page = (Path(__file__).parents[1] / "docs/operate/production.md").read_text()
    blocks = re.findall(r"```sh\n(.*?)```", page.replace("\\\n", ""), re.DOTALL)
    (install, init, send, copy), (add,), replace = (block.splitlines() for block in blocks)
    run(install)
    check_mistakes(init + SERVERS)
    run(init + SERVERS, "terms", "off this host", f"https://{DOMAIN}/webhooks/payments")
    run(send)
    wait_for("the test hook and alert", lambda: all(text in b"".join(received) for text in [b"ankusa.test", b"Next step"]))
    run(init + SERVERS, "source add", code=1)
    run("sudo ankusa status; sudo ankusa check-config --strict; sudo ankusa doctor")

    with traffic():
        for command in 5 * ["sudo systemctl restart ankusa"] + [f"{install} --reinstall", add]:
            node = run("systemctl show --property MainPID ankusa")
            run(f"sleep 3; {command}; sleep 2")
            assert (run("systemctl show --property MainPID ankusa") == node) == (command == add)
    wait_for("every hook", lambda: acknowledged <= received)

    run(f"{copy}; sudo ankusa sink pause --source payments --sink app")
    with traffic():
        time.sleep(3)
    # The replacement has another host name and other user and group IDs.
    run("systemctl mask --runtime ankusa; systemctl kill --signal KILL ankusa; systemctl stop ankusa; dpkg --purge ankusa")
    run("rm -r /etc/ankusa /var/lib/ankusa /run/ankusa-init.yml; userdel ankusa; useradd --system other; hostname other")
    run("systemctl unmask --runtime ankusa")
    waiting = len(acknowledged - received)
    assert waiting > RATE
    run("; ".join(replace))
    run(f"{CURL} --cacert issuer.pem --resolve {DOMAIN}:443:127.0.0.1 https://{DOMAIN}/ready")
    run("sudo ankusa sink resume --source payments --sink app; sudo ankusa send --source code --data '[1]'")
    post(reuses=False)
    wait_for("the recovered hooks", lambda: acknowledged | {b"[1]"} <= received)
    print(f"ok: all {len(acknowledged)} hooks arrived, {waiting} of them from the replacement")


if __name__ == "__main__":
    with ExitStack() as servers:
        start_servers(servers)
        follow_page()
